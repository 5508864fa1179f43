// Lists of readers: those of the cluster in one table, and those of a topic side by side for each protocol.

import { get } from "../api.js";
import { count, plural } from "../format.js";
import { href, query, queryChoice, queryNumber } from "../route.js";
import { bar } from "../ui/chart.js";
import { h } from "../ui/dom.js";
import { live } from "../ui/live.js";
import { badge, card, empty, heading, incomplete, link, note, prose, row, some, topicLink } from "../ui/parts.js";
import { filter, list, listCard, searchBox } from "../ui/table.js";

/** @import { Schemas } from "../api.js" */
/** @typedef {Schemas["ReaderSummary"]} Reader */

/** @type {Record<Schemas["ReaderKind"], string>} */
export const KIND_LABELS = {
  group: "Kafka group",
  share_group: "Kafka share group",
  subscription: "Pulsar subscription",
  cursor: "Text cursor",
  queue: "Text queue",
};
export const KINDS = /** @type {Schemas["ReaderKind"][]} */ (Object.keys(KIND_LABELS));

const TOPIC_READERS_MAX = 100;

/** The wait after which a reader is stuck or a transaction hangs, if the URL overrides the API's default. */
export function stuckAfter() {
  return { stuck_after_ms: queryNumber("stuck_after_ms") };
}

/** @param {Schemas["ReaderName"]} reader */
export function readerLink({ kind, name, topic }) {
  return link(href(["readers", kind, name], { topic }), name);
}

/** @param {Reader} reader */
export function readerState({ stuck, losing, state, members }) {
  if (losing && !stuck) return badge("Losing records", "warn");
  return stuck ? badge("Stuck", "warn") : badge(state, members > 0 ? "good" : "neutral");
}

/** @param {Reader} reader */
function reason({ stuck, losing }) {
  return [stuck, losing].map((it) => it && note(prose(it.message)));
}

/** @param {string} topic @param {import("../api.js").Got<"/readers">} page */
function sideBySide(topic, page) {
  const highest = Math.max(...page.items.map((reader) => reader.lag));
  /** @param {Reader} it */
  const item = (it) =>
    h(
      "li",
      "",
      row(h("span", "", readerLink(it), " ", readerState(it)), h("span", "", `lag ${count(it.lag)}`)),
      bar(it.lag, highest, it.stuck ? "warn" : "accent"),
      note([it.mode, plural(it.members, "member")].filter(Boolean).join(" · ")),
      reason(it),
    );
  const cards = KINDS.map((kind) => {
    const items = page.items.filter((reader) => reader.kind === kind).map(item);
    const title = `${KIND_LABELS[kind]}s`;
    if (items.length > 0) return card(title, h("ul", "ranking", items));
    const none = page.next_cursor ? "None among those that lag most" : "None reads this topic";
    return (kind === "group" || kind === "subscription") && card(title, empty(none));
  });
  const all = page.next_cursor && link(href(["readers"], { topic }), `All ${count(page.total)} readers of this topic`);
  return [incomplete(page), h("div", "columns", cards), all];
}

/** @param {string} topic */
export function topicReaders(topic) {
  return live(
    (signal) => get("/readers", { ...stuckAfter(), topic, sort: "lag", limit: TOPIC_READERS_MAX }, signal),
    (page) => sideBySide(topic, page),
  );
}

export function readersPage() {
  const topic = query("topic");
  const readers = list({
    label: "Readers",
    load: (paging, signal) => {
      const filters = {
        topic,
        search: query("search"),
        kind: queryChoice("kind", KINDS),
        stuck: query("stuck") ? true : undefined,
        losing: query("losing") ? true : undefined,
      };
      return get(
        "/readers",
        { ...stuckAfter(), ...paging, ...filters, sort: queryChoice("sort", ["name", "lag"]) },
        signal,
      );
    },
    columns: [
      { title: "Reader", kind: "name", sort: "name", cell: readerLink },
      { title: "Kind", cell: (it) => KIND_LABELS[it.kind] },
      { title: "Topics", kind: "name", cell: (it) => some(it.topics, topicLink) },
      { title: "Members", kind: "number", cell: (it) => count(it.members) },
      { title: "Lag", kind: "number", sort: "lag", cell: (it) => count(it.lag) },
      { title: "State", kind: "wide", cell: (it) => [readerState(it), reason(it)] },
    ],
    whenEmpty: ["No readers", "Readers that match the filters, and that you may describe, appear here."],
  });
  return [
    heading(topic ? `Readers of ${topic}` : "Readers", "Groups, subscriptions and cursors of all protocols."),
    listCard(
      readers,
      searchBox("Find a reader"),
      filter("Kind", "kind", [["", "All kinds"], ...Object.entries(KIND_LABELS)]),
      filter("State", "stuck", [
        ["", "All states"],
        ["true", "Only stuck"],
      ]),
      filter("Losses", "losing", [
        ["", "With or without losses"],
        ["true", "Only losing records"],
      ]),
    ),
  ];
}
