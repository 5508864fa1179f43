// The overview: whether all is well, the traffic, and the first suspects among clients, topics, readers, transactions and nodes.

import { get } from "../api.js";
import { ApiError } from "../error.js";
import { byteRate, bytes, capital, clock, count, duration, NONE, plural, rate, words } from "../format.js";
import { href } from "../route.js";
import { bar } from "../ui/chart.js";
import { h } from "../ui/dom.js";
import { live } from "../ui/live.js";
import {
  badge,
  card,
  empty,
  failure,
  figures,
  heading,
  link,
  note,
  notice,
  prose,
  row,
  topicLink,
} from "../ui/parts.js";
import { clientName, isBrowser } from "./clients.js";
import { DISK_WARNING_PERCENT, NODES_MAX, usedPercent } from "./cluster.js";
import { eventLevel } from "./events.js";
import { KIND_LABELS, readerLink, stuckAfter } from "./readers.js";
import { periodFilter, trafficCharts } from "./topics.js";

/** @import { Got } from "../api.js" */
/** @import { Child, Leaf } from "../ui/dom.js" */
/** @template Data @typedef {{ data?: Data, error?: ApiError }} Part a response, or why there is none */
/** @typedef {Awaited<ReturnType<typeof load>>} Parts */

/** Lines in a card. */
const TOP = 4;
/** Stuck readers among which the most urgent are chosen. */
const STUCK_READERS_MAX = 200;

/**
 * Loads all parts. Each may fail alone, for example for lack of a right.
 * @param {Map<string, ApiError>} forbidden the paths that are not asked for again
 * @param {AbortSignal} signal
 */
async function load(forbidden, signal) {
  /**
   * @template {import("../api.js").Path} P
   * @param {P} path @param {Parameters<typeof get<P>>[1]} params @returns {Promise<Part<Got<P>>>}
   */
  async function part(path, params) {
    try {
      return forbidden.has(path) ? { error: forbidden.get(path) } : { data: await get(path, params, signal) };
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      if (error.status === 403) forbidden.set(path, error);
      return { error };
    }
  }
  const all = await Promise.all([
    part("/readers", { ...stuckAfter(), stuck: true, sort: "lag", limit: STUCK_READERS_MAX }),
    part("/readers", { ...stuckAfter(), sort: "lag", limit: TOP }),
    part("/topics", { sort: "disk", limit: TOP }),
    part("/transactions", { ...stuckAfter(), limit: TOP }),
    part("/clients", { limit: TOP }),
    part("/health", {}),
    part("/nodes", { limit: NODES_MAX }),
    part("/cluster/balance", {}),
    part("/history", {}),
    part("/events", { level: "warning", limit: TOP }),
  ]);
  if (all.every(({ error }) => error)) throw all[0].error;
  const [stuck, readers, topics, transactions, clients, health, nodes, balance, history, events] = all;
  return { stuck, readers, topics, transactions, clients, health, nodes, balance, history, events };
}

/**
 * The worst problem, with the others folded away: one cause, such as a lost node, shows as several.
 * @param {Got<"/health">["problems"]} problems @returns {Leaf[][]}
 */
function problemLines(problems) {
  const lines = problems.map(({ node, severity, message }) => [
    ...prose(capital(message)),
    h("span", "note", ` · ${severity}, `, link("#/cluster", `node ${node}`)),
  ]);
  if (lines.length <= 2) return lines;
  const others = lines.slice(1).map((line) => h("li", "", line));
  return [lines[0], [h("details", "", h("summary", "", `${others.length} more from the nodes`), h("ul", "", others))]];
}

/**
 * Readers without members come last, because they may be idle on purpose.
 * @param {Got<"/readers">["items"]} readers
 */
function mostUrgent(readers) {
  /** @param {(typeof readers)[number]} reader */
  const rank = ({ stuck }) => Number(stuck?.reason === "no_members");
  return readers.toSorted((a, b) => rank(a) - rank(b)).slice(0, TOP);
}

/** @param {Parts} parts @returns {Leaf[][]} a line for each thing that needs attention */
function findings({ health, nodes, balance, stuck, transactions }) {
  const lines = problemLines(health.data?.problems ?? []);
  for (const { node, disk } of nodes.data?.items ?? []) {
    const percent = disk ? usedPercent(disk) : 0;
    if (percent < DISK_WARNING_PERCENT) continue;
    lines.push(["The disk of ", link(href(["cluster", "space"], { node }), `node ${node}`), ` is ${percent} % full`]);
  }
  for (const { id, age_ms } of transactions.data?.items.filter((it) => it.hanging) ?? []) {
    lines.push(["The transaction ", link("#/transactions", id), ` has been open for ${duration(age_ms)}`]);
  }
  for (const reader of mostUrgent(stuck.data?.items ?? [])) {
    lines.push([
      `${KIND_LABELS[reader.kind]} `,
      readerLink(reader),
      " is stuck: ",
      ...prose(reader.stuck?.message ?? ""),
    ]);
  }
  if (stuck.data && stuck.data.total > TOP) {
    lines.push([link("#/readers?stuck=true&sort=lag", `All ${count(stuck.data.total)} stuck readers`)]);
  }
  if (balance.data?.is_balanced === false)
    lines.push([link("#/cluster", "Unbalanced"), ": ", ...prose(balance.data.verdict)]);
  return lines;
}

/** @param {Parts} parts */
function verdict(parts) {
  const lines = findings(parts);
  const all = Object.values(parts);
  const gaps = all.flatMap(({ data, error }) => {
    if (error) return error.status === 403 ? [] : error.message;
    return data && "unanswered" in data ? data.unanswered.map(({ node }) => `node ${node} did not respond`) : [];
  });
  if (gaps.length > 0) lines.push([`This page is incomplete: ${[...new Set(gaps)].join("; ")}`]);
  if (lines.length > 0) {
    const status = parts.health.data?.status ?? "ok";
    const title = h("strong", "", status === "ok" ? "Needs attention" : `The cluster is ${status}`);
    return notice(
      status === "ok" ? "warn" : "bad",
      title,
      h(
        "ul",
        "",
        lines.map((line) => h("li", "", line)),
      ),
    );
  }
  if (all.some(({ error }) => error)) {
    return notice(
      "good",
      h("strong", "", "No problem in what you may see. "),
      "Nodes and clients need the right Describe on the cluster.",
    );
  }
  return notice(
    "good",
    h("strong", "", "All is well. "),
    "Every node is healthy, no reader is stuck, and no transaction hangs.",
  );
}

/** @param {Parts} parts */
function totals({ nodes, topics, readers, transactions }) {
  const visible = {
    Topics: count(topics.data?.total),
    Readers: count(readers.data?.total),
    "Open transactions": count(transactions.data?.total),
  };
  if (!nodes.data) return figures(visible);
  const { items, unanswered } = nodes.data;
  const free = items.flatMap(({ disk }) => disk?.free_bytes ?? []);
  return figures({
    "Nodes up": `${items.length} of ${items.length + unanswered.length}`,
    ...visible,
    Connections: count(items.reduce((sum, it) => sum + it.connections, 0)),
    "Least free disk": free.length > 0 ? bytes(Math.min(...free)) : NONE,
  });
}

/**
 * Bars in proportion to the largest value.
 * @param {{ name: Child, detail: Child, value: number, warning?: string | false | null }[]} entries
 * @param {(value: number) => string} format @param {string} whenEmpty
 */
function ranking(entries, format, whenEmpty) {
  if (entries.length === 0) return empty(whenEmpty);
  const highest = Math.max(...entries.map(({ value }) => value));
  const items = entries.slice(0, TOP).map(({ name, detail, value, warning }) => {
    const label = h("span", "", name, " ", warning ? badge(warning, "warn") : h("span", "note", detail));
    return h("li", "", row(label, h("span", "", format(value))), bar(value, highest, warning ? "warn" : "accent"));
  });
  return h("ul", "ranking", items);
}

/** @param {Got<"/clients">} page */
function busiestClients({ items }) {
  const entries = items.map((it) => ({
    name: link(href(["clients"], { search: clientName(it) }), isBrowser(it) ? "Web browser" : clientName(it)),
    detail: `${it.protocol} · ${it.host}`,
    value: it.rates.requests + it.rates.connects,
  }));
  return ranking(entries, rate, "No clients");
}

/** @param {Got<"/topics">} page */
function largestTopics({ items }) {
  const entries = items.map((it) => ({
    name: topicLink(it.name),
    detail: `${byteRate(it.rates.bytes_in)} in`,
    value: it.size.disk_bytes,
  }));
  return ranking(entries, bytes, "No topics");
}

/** @param {Got<"/readers">} page */
function laggingReaders({ items }) {
  const entries = items.map((it) => ({
    name: readerLink(it),
    detail: KIND_LABELS[it.kind],
    value: it.lag,
    warning: it.stuck && words(it.stuck.reason),
  }));
  return ranking(entries, count, "No readers");
}

/** @param {Got<"/transactions">} page */
function oldestTransactions({ items }) {
  const entries = items.map((it) => ({
    name: link("#/transactions", it.id),
    detail: it.protocol,
    value: it.age_ms,
    warning: it.hanging && "hanging",
  }));
  return ranking(entries, duration, "No open transactions");
}

/** @param {Got<"/cluster/balance">} balance */
function nodeLoads({ nodes, verdict }) {
  if (nodes.length === 0) return empty(capital(verdict));
  const entries = nodes.map((it) => ({
    name: `Node ${it.node}`,
    detail: `leads ${plural(it.partitions, "partition")}`,
    value: it.load,
  }));
  entries.sort((a, b) => b.value - a.value);
  return [ranking(entries, byteRate, "No nodes"), h("footer", "", note(prose(capital(verdict))))];
}

/** @param {Got<"/events">} page */
function recentEvents({ items }) {
  const lines = items.map((it) => {
    const message = h("span", { title: it.message }, eventLevel(it), " ", it.message);
    return h("li", "", row(message, note(clock(it.time_ms))));
  });
  return lines.length > 0 ? h("ul", "ranking", lines) : empty("No warnings");
}

/**
 * A card, unless the user may not see its data.
 * @template Data
 * @param {string} title @param {string} target @param {Part<Data>} part @param {(data: Data) => Child} render
 */
function partCard(title, target, { data, error }, render) {
  const more = h("a", { href: target, ariaLabel: `Show all: ${title}` }, "Show all");
  return error?.status !== 403 && card(title, data ? render(data) : failure(error), more);
}

/** @param {Parts} parts */
function render(parts) {
  return [
    verdict(parts),
    totals(parts),
    parts.history.data && trafficCharts(parts.history.data),
    h(
      "div",
      "columns",
      partCard("Clients with most requests", "#/clients", parts.clients, busiestClients),
      partCard("Largest topics on disk", "#/topics?sort=disk", parts.topics, largestTopics),
      partCard("Readers with most lag", "#/readers?sort=lag", parts.readers, laggingReaders),
      partCard("Oldest transactions", "#/transactions", parts.transactions, oldestTransactions),
      partCard("Load of the nodes", "#/cluster", parts.balance, nodeLoads),
      partCard("Recent warnings", "#/events?level=warning", parts.events, recentEvents),
    ),
  ];
}

export function overviewPage() {
  const forbidden = new Map();
  return [heading("Overview", null, periodFilter()), live((signal) => load(forbidden, signal), render)];
}
