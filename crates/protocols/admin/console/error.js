// The error of a request to the node or to the identity provider. Its message is written for the user.

/** A request that failed. */
export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if there was no response
   * @param {string} outcome whether a change happened: `not_done`, `unknown` or `done`
   */
  constructor(message, status, outcome) {
    super(message);
    this.status = status;
    this.outcome = outcome;
    this.isOutage = status === 0 || status === 429 || status >= 500;
  }
}
