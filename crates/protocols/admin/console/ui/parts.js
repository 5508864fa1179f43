// The small parts that pages are made of. They hold no state.

import { ApiError } from "../error.js";
import { capital, NONE } from "../format.js";
import { href } from "../route.js";
import { h, svg } from "./dom.js";

/** @import { Child } from "./dom.js" */
/** @typedef {"good" | "warn" | "bad" | "accent" | "second" | "neutral"} Tone */

const LISTED_MAX = 4;
/** Paths on a grid of 16 by 16. */
const ICONS = {
  overview: "M1.5 8.5h3l2-5.5 3 10 2-4.5h3",
  topics: "M2 5l6-3 6 3-6 3zM2 8l6 3 6-3M2 11l6 3 6-3",
  tables: "M2 3h12v10H2zM2 6.5h12M2 9.75h12M6.5 6.5V13",
  readers: "M2 3.5h12M2 8h5M2 12.5h5M10 7.5l4 2.75-4 2.75z",
  schemas: "M6 2.5H4V7L2 8l2 1v4.5h2M10 2.5h2V7l2 1-2 1v4.5h-2",
  clients: "M2 3h12v8H2zM5.5 14h5M8 11v3",
  transactions: "M2 5h11M10.5 2.5L13 5l-2.5 2.5M14 11H3M5.5 8.5L3 11l2.5 2.5",
  cluster: "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.5M4.5 11.25h.5",
  links: "M1.5 5h4v6h-4zM10.5 5h4v6h-4zM5.5 8h5",
  access: "M3 7h10v7H3zM5 7V5a3 3 0 0 1 6 0v2M8 10v1",
  settings: "M2 4.5h12M2 11.5h12M5.5 2.5v4M10.5 9.5v4",
  events: "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2M8 5v3l2 1.5",
  good: "M8 1.5a6.5 6.5 0 1 0 0 13 6.5 6.5 0 0 0 0-13M5.2 8.2l2 2 3.6-4",
  warn: "M8 2l6.5 11.5h-13zM8 6.5v3M8 11.5v.01",
};
/** @typedef {keyof typeof ICONS} Icon */

/** @param {Icon} name */
export function icon(name) {
  return svg("svg", { class: "icon", viewBox: "0 0 16 16", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));
}

/** @param {string} target @param {Child} text */
export function link(target, text) {
  return h("a", { href: target }, text);
}

/** @param {string} topic */
export function topicLink(topic) {
  return link(href(["topics", topic]), topic);
}

/** @param {string} text @param {() => unknown} onclick @param {"" | "primary" | "danger"} className */
export function button(text, onclick, className = "") {
  return h("button", { type: "button", className, onclick: () => void onclick() }, text);
}

/**
 * A button in a row of a table. A screen reader also hears what it acts on.
 * @param {string} text @param {string} subject @param {() => unknown} onclick
 */
export function rowButton(text, subject, onclick) {
  return Object.assign(button(text, onclick), { className: "quiet", ariaLabel: `${text} ${subject}` });
}

/** @param {string} text @param {Tone} tone */
export function badge(text, tone = "neutral") {
  return h("span", `badge ${tone}`, text);
}

/**
 * A second, smaller line.
 * @param {Child[]} text
 */
export function note(...text) {
  return h("div", "note", ...text);
}

/**
 * A text from the server, which has code between backticks.
 * @param {string} text
 */
export function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", "", part) : part));
}

/** @param {Child[]} children */
export function row(...children) {
  return h("div", "row", ...children);
}

/**
 * The top of a page.
 * @param {string} title @param {Child} subtitle @param {Child[]} actions
 */
export function heading(title, subtitle, ...actions) {
  document.title = `${title} · Thetis`;
  return h("header", "heading", h("div", "", h("h1", { tabIndex: -1 }, title), note(subtitle)), row(...actions));
}

/** @param {string} title @param {Child} content @param {Child[]} actions */
export function card(title, content, ...actions) {
  return h("section", "card", h("header", "", h("h2", "", title), row(...actions)), content);
}

/**
 * Links to the parts of a page, and the content of the current part. The first has the path of the page itself.
 * @param {string[]} path @param {string | undefined} current @param {Record<string, () => Child>} parts by their titles
 */
export function tabs(path, current, parts) {
  const titles = Object.keys(parts);
  const shown = titles.find((title) => title.toLowerCase() === current) ?? titles[0];
  const links = titles.map((title, index) => {
    const target = href(index === 0 ? path : [...path, title.toLowerCase()]);
    return h("a", { href: target, ariaCurrent: title === shown ? "page" : null }, title);
  });
  return h("div", "stack", h("nav", { className: "tabs", ariaLabel: "Parts of this page" }, links), parts[shown]());
}

/**
 * Figures side by side.
 * @param {Record<string, Child>} values by their labels
 */
export function figures(values) {
  const items = Object.entries(values).map(([label, value]) => h("div", "", h("dt", "", label), h("dd", "", value)));
  return h("dl", "figures", items);
}

/** @param {string} title @param {Child} [hint] */
export function empty(title, hint) {
  return h("div", "empty", h("strong", "", title), note(hint));
}

export function loading() {
  return h("div", "empty loading", "Loading…");
}

/** @param {"good" | "warn" | "bad"} tone @param {Child[]} content */
export function notice(tone, ...content) {
  return h("div", `notice ${tone}`, icon(tone === "good" ? "good" : "warn"), h("div", "", ...content));
}

/**
 * The message of an error. Anything but a failed request is a bug, and also goes to the browser's log.
 * @param {unknown} error
 */
export function messageOf(error) {
  if (error instanceof ApiError) return capital(error.message);
  reportError(error);
  return `The console failed: ${error}`;
}

/**
 * Stands in for content that could not be loaded. A missing right is no alarm.
 * @param {unknown} error
 */
export function failure(error) {
  const status = error instanceof ApiError ? error.status : 0;
  if (status === 403) return empty("You have no permission to see this", messageOf(error));
  if (status === 404) return empty("Not found", prose(messageOf(error)));
  return Object.assign(notice("bad", messageOf(error)), { role: "alert" });
}

/**
 * Says that a response lacks the part of some nodes.
 * @param {{ unanswered: { node: number, why: string }[] }} response
 */
export function incomplete({ unanswered }) {
  const lines = unanswered.map(({ node, why }) => h("div", "", `Incomplete: node ${node} did not respond (${why}).`));
  return h("div", "optional", lines.length > 0 && notice("warn", lines));
}

/**
 * The first few items with commas between them, and how many more there are.
 * @template Item
 * @param {Item[]} items @param {(item: Item) => Node | string} render
 */
export function some(items, render, omitted = 0) {
  const shown = items.slice(0, LISTED_MAX).map((item, index) => [index > 0 && ", ", render(item)]);
  const more = items.length - shown.length + omitted;
  return h("span", "", shown, more > 0 && ` and ${more} more`, items.length === 0 && NONE);
}
