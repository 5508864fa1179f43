// Clients and their connections, the busiest first.

import { get } from "../api.js";
import { byteRate, count, duration, plain, rate } from "../format.js";
import { href, query, queryChoice } from "../route.js";
import { h } from "../ui/dom.js";
import { heading, link, rowButton, tabs } from "../ui/parts.js";
import { filter, list, listCard, searchBox } from "../ui/table.js";
import { setQuota } from "./quotas.js";

/** @import { Schemas } from "../api.js" */
/** @typedef {import("../ui/table.js").Column<Schemas["ClientSummary" | "ConnectionSummary"]>} Column */

/** @type {Column[]} */
const NAMES = [
  {
    title: "Client id",
    kind: "name",
    cell: (it) => (isBrowser(it) ? h("span", { title: plain(it.client_id) }, "Web browser") : plain(it.client_id)),
  },
  { title: "User", cell: (it) => plain(it.user) },
  { title: "Protocol", cell: (it) => plain(it.protocol) },
  { title: "Host", cell: (it) => plain(it.host) },
];
/** @type {Column[]} */
const RATES = [
  { title: "Requests", kind: "number", sort: "requests", cell: (it) => rate(it.rates.requests) },
  { title: "In", kind: "number", sort: "rate_in", cell: (it) => byteRate(it.rates.bytes_in) },
  { title: "Out", kind: "number", sort: "rate_out", cell: (it) => byteRate(it.rates.bytes_out) },
];

/**
 * Whether its client id is the long user agent of a browser, such as the one that shows this console.
 * @param {{ protocol: string, client_id: string | null }} client
 */
export function isBrowser({ protocol, client_id }) {
  return protocol === "admin" && client_id?.startsWith("Mozilla/");
}

function filters() {
  return { search: query("search"), sort: queryChoice("sort", ["requests", "rate_in", "rate_out", "connections"]) };
}

/** @param {Schemas["ClientSummary"]} client */
export function clientName({ client_id, user, host, protocol }) {
  return client_id || host || user || protocol;
}

/** @param {Schemas["ClientSummary"]} client */
function limitButton(client) {
  const entity = { user: client.user, client_id: client.client_id || null };
  return client.protocol === "kafka" && rowButton("Limit", clientName(client), () => setQuota(entity));
}

function clients() {
  const content = list({
    label: "Clients",
    load: (paging, signal) =>
      get("/clients", { ...paging, ...filters(), by: queryChoice("by", ["user", "host"]) }, signal),
    columns: [
      ...NAMES,
      ...RATES,
      { title: "Connects", kind: "number", cell: (it) => rate(it.rates.connects) },
      {
        title: "Connections",
        kind: "number",
        sort: "connections",
        cell: (it) => link(href(["clients", "connections"], { search: clientName(it) }), count(it.connections)),
      },
      { title: "Actions", kind: "actions", cell: limitButton },
    ],
    whenEmpty: ["No clients", "A client appears here when it connects."],
  });
  const grouping = filter("Grouping", "by", [
    ["", "Each client"],
    ["user", "By user"],
    ["host", "By host"],
  ]);
  return listCard(content, searchBox("Find a client"), grouping);
}

function connections() {
  const content = list({
    label: "Connections",
    load: (paging, signal) => get("/connections", { ...paging, ...filters() }, signal),
    columns: [
      ...NAMES,
      { title: "Port", kind: "number", cell: (it) => plain(it.port) },
      { title: "Node", kind: "number", cell: (it) => plain(it.node) },
      { title: "Age", kind: "number", cell: (it) => duration(it.age_ms) },
      ...RATES,
    ],
    whenEmpty: ["No connections", "No client is connected."],
  });
  return listCard(content, searchBox("Find a connection"));
}

/** @param {string} [tab] */
export function clientsPage(tab) {
  return [
    heading("Clients", "Clients of all protocols and nodes, the busiest first."),
    tabs(["clients"], tab, { Clients: clients, Connections: connections }),
  ];
}
