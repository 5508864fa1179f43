// The state in the URL, which has the form `#/topics/orders/records?from=earliest`, and the lifetime of the current page.

/** @typedef {Record<string, string | number | null | undefined>} Query */

let lifetime = new AbortController();

/** Aborted when the user leaves the current page. */
export function pageSignal() {
  return lifetime.signal;
}

/** Ends the requests and timers of the current page. */
export function leavePage() {
  lifetime.abort();
  lifetime = new AbortController();
}

/** The decoded segments of the path. */
export function segments() {
  const encoded = location.hash.slice("#/".length).split("?")[0].split("/");
  try {
    return encoded.map(decodeURIComponent);
  } catch {
    return encoded;
  }
}

function parameters() {
  return new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
}

/**
 * A value of the query, unless it is missing or empty.
 * @param {string} name
 */
export function query(name) {
  return parameters().get(name) || undefined;
}

/**
 * A value of the query, if it is one of `choices`.
 * @template {string} Choice
 * @param {string} name @param {readonly Choice[]} choices
 */
export function queryChoice(name, choices) {
  return choices.find((choice) => choice === query(name));
}

/** @param {string} name */
export function queryNumber(name) {
  return query(name) === undefined ? undefined : Number(query(name));
}

/**
 * The link to a page.
 * @param {string[]} path @param {Query} values
 */
export function href(path, values = {}) {
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries(values)) {
    if ((value ?? "") !== "") search.set(name, String(value));
  }
  return `#/${path.map(encodeURIComponent).join("/")}${search.size ? `?${search}` : ""}`;
}

/**
 * Changes values of the query without building the page again.
 * @param {Query} changes
 */
export function setQuery(changes) {
  history.replaceState(null, "", href(segments(), { ...Object.fromEntries(parameters()), ...changes }));
}
