// Regions of a page that load their data, refresh it, and show when it is loading, has failed or is out of date.

import { ApiError } from "../error.js";
import { clock } from "../format.js";
import { pageSignal } from "../route.js";
import { fill, h, patch } from "./dom.js";
import { failure, loading, messageOf, notice } from "./parts.js";

/** @import { Child } from "./dom.js" */

/** The pause between a response and the next request, so that a slow node gets fewer. */
const REFRESH_MS = 3000;

let isPaused = false;

/** Makes every region load now. */
export function refresh() {
  dispatchEvent(new Event("refresh"));
}

/** A switch for the periodic refresh. */
export function refreshSwitch() {
  const onchange = () => {
    isPaused = !isPaused;
    if (!isPaused) refresh();
  };
  return h("label", "check", h("input", { type: "checkbox", checked: !isPaused, onchange }), "Auto-refresh");
}

/**
 * A region that stays current until the user leaves the page.
 * @template Data
 * @param {(signal: AbortSignal) => Promise<Data>} load @param {(data: Data) => Child} render
 * @param {object} options
 * @param {boolean} [options.isManual] loads again only on `refresh`, because that is costly
 * @param {boolean} [options.hidesRefusal] stays blank if the data is forbidden or missing, which another region says
 */
export function live(load, render, { isManual, hidesRefusal } = {}) {
  const warning = h("div", "optional");
  const content = h("div", "region", loading());
  const page = pageSignal();
  let request = new AbortController();
  let timer = 0;
  let loadedMs = 0;

  function stop() {
    request.abort();
    clearTimeout(timer);
  }

  function schedule() {
    timer = setTimeout(() => (isPaused || document.hidden ? schedule() : update()), REFRESH_MS);
  }

  /** @param {unknown} error */
  function fail(error) {
    const isOutage = error instanceof ApiError && error.isOutage;
    if (!isOutage) loadedMs = 0;
    patch(warning, loadedMs > 0 && notice("warn", `Not updated since ${clock(loadedMs)}. `, messageOf(error)));
    const isHidden = hidesRefusal && error instanceof ApiError && [403, 404].includes(error.status);
    if (loadedMs === 0) patch(content, !isHidden && failure(error));
  }

  async function update() {
    stop();
    request = new AbortController();
    const { signal } = request;
    try {
      const data = await load(signal);
      if (signal.aborted) return;
      patch(content, render(data));
      patch(warning);
      loadedMs = Date.now();
      if (isManual) return;
    } catch (error) {
      if (signal.aborted) return;
      fail(error);
      // Asking again would fill the node's log with refusals.
      if (error instanceof ApiError && error.status === 403) return;
    }
    schedule();
  }

  page.addEventListener("abort", stop);
  addEventListener("refresh", update, { signal: page });
  update();
  return h("div", "region", warning, content);
}

/**
 * A region that loads once. It asks again only during an outage, and while it is shown.
 * @template Data
 * @param {() => Promise<Data>} load @param {(data: Data) => Child} render
 */
export function once(load, render) {
  const content = h("div", "region", loading());
  async function attempt() {
    try {
      fill(content, render(await load()));
    } catch (error) {
      fill(content, failure(error));
      if (error instanceof ApiError && error.isOutage && content.isConnected) setTimeout(attempt, REFRESH_MS);
    }
  }
  attempt();
  return content;
}
