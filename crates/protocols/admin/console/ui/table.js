// Tables, and lists that the server pages, sorts and filters by the values in the URL.

import { count } from "../format.js";
import { pageSignal, query, setQuery } from "../route.js";
import { h } from "./dom.js";
import { live, refresh } from "./live.js";
import { button, empty, incomplete, row } from "./parts.js";

/** @import { Child } from "./dom.js" */
/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {"number" | "actions" | "wide" | "name"} [kind] only `wide` and `name` wrap
 * @property {string} [sort] the order that a click on the title asks for; the first such column is the default
 */
/**
 * @template Row
 * @typedef {{ items: Row[], total: number, next_cursor?: string | null } & Parameters<typeof incomplete>[0]} Page
 */
/** @typedef {{ limit: number, cursor?: string }} Paging */

const PAGE_ROWS = 50;
const TYPING_PAUSE_MS = 200;

/** @param {import("../route.js").Query} changes */
function change(changes) {
  setQuery({ cursor: null, ...changes });
  refresh();
}

/** @template Row @param {Column<Row>} column @param {string | undefined} order */
function header({ title, kind, sort }, order) {
  const direction = kind === "number" ? "descending" : "ascending";
  const text = h("span", kind === "actions" ? "unseen" : "", title);
  return h(
    "th",
    { scope: "col", className: kind ?? "", ariaSort: sort && sort === order ? direction : null },
    sort ? button(title, () => change({ sort })) : text,
  );
}

/** @template Row @param {Column<Row>} column @param {Row} item */
function cell(column, item) {
  const element = h("td", column.kind, column.cell(item));
  // A small screen has no room for columns, and shows the title in the cell.
  element.dataset.title = column.title;
  return element;
}

/** @template Row @param {string} label @param {Row[]} rows @param {Column<Row>[]} columns */
export function table(label, rows, columns) {
  const order = query("sort") ?? columns.find((column) => column.sort)?.sort;
  const titles = columns.map((column) => header(column, order));
  const cells = rows.map((item) => columns.map((column) => cell(column, item)));
  const lines = cells.map((line) => h("tr", "", line));
  const content = h("table", "", h("thead", "", h("tr", "", titles)), h("tbody", "", lines));
  // It may scroll sideways, which the keyboard can do only if it takes the focus.
  return h("div", { className: "scroll", tabIndex: 0, role: "group", ariaLabel: label }, content);
}

/**
 * A list that stays current.
 * @template [Row=never] not `any` if it cannot be inferred, which would hide wrong fields
 * @param {object} options
 * @param {string} options.label
 * @param {(paging: Paging, signal: AbortSignal) => Promise<Page<Row>>} options.load
 * @param {Column<NoInfer<Row>>[]} options.columns
 * @param {[title: string, hint: string]} options.whenEmpty
 */
export function list({ label, load, columns, whenEmpty }) {
  /** @type {(string | undefined)[]} The cursors of the pages before this one. */
  let earlier = [];

  /** @param {Page<Row>} page */
  function pager(page) {
    const cursor = query("cursor");
    if (!cursor) earlier = [];
    if (!cursor && !page.next_cursor) return null;
    const back = button(cursor && earlier.length === 0 ? "First" : "Previous", () => change({ cursor: earlier.pop() }));
    const next = button("Next", () => {
      earlier.push(cursor);
      change({ cursor: page.next_cursor });
    });
    back.disabled = !cursor;
    next.disabled = !page.next_cursor;
    return h("footer", "", `${count(page.items.length)} of ${count(page.total)}`, row(back, next));
  }

  /** @param {Page<Row>} page */
  function content(page) {
    if (page.items.length > 0) return table(label, page.items, columns);
    if (query("cursor")) return empty("This page is empty", "The list has become shorter.");
    return query("search") ? empty("No matches", `Nothing contains “${query("search")}”.`) : empty(...whenEmpty);
  }

  return live(
    (signal) => load({ limit: PAGE_ROWS, cursor: query("cursor") }, signal),
    (page) => [incomplete(page), content(page), pager(page)],
  );
}

/**
 * A field for the value `search` of the URL.
 * @param {string} label
 */
export function searchBox(label) {
  const input = h("input", { type: "search", ariaLabel: label, placeholder: label, value: query("search") ?? "" });
  let timer = 0;
  input.oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(() => change({ search: input.value }), TYPING_PAUSE_MS);
  };
  pageSignal().addEventListener("abort", () => clearTimeout(timer));
  return input;
}

/**
 * A choice for a value of the URL.
 * @param {string} label @param {string} name @param {[value: string, text: string][]} choices
 */
export function filter(label, name, choices) {
  const options = choices.map(([value, text]) => h("option", { value, selected: value === query(name) }, text));
  const select = h("select", { ariaLabel: label }, options);
  select.onchange = () => change({ [name]: select.value });
  return select;
}

/**
 * A list below its controls.
 * @param {Child} content @param {Child[]} controls
 */
export function listCard(content, ...controls) {
  return h("section", "card", h("div", "toolbar", ...controls), content);
}
