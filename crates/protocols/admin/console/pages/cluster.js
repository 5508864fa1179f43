// The cluster: its balance, nodes, replicas and moves, and what holds a node's space.

import { get } from "../api.js";
import { byteRate, bytes, capital, count, duration, NONE, plain, plural, time } from "../format.js";
import { queryNumber } from "../route.js";
import { bar } from "../ui/chart.js";
import { h } from "../ui/dom.js";
import { live, refresh } from "../ui/live.js";
import {
  badge,
  button,
  card,
  empty,
  heading,
  incomplete,
  note,
  notice,
  prose,
  row,
  some,
  tabs,
  topicLink,
} from "../ui/parts.js";
import { filter, listCard, table } from "../ui/table.js";
import { movesTable, nodeButtons, rebalance, reclaim, upgrade } from "./cluster-actions.js";

/** @import { Got, Schemas } from "../api.js" */

/** The largest page of the API. */
export const NODES_MAX = 1000;
export const DISK_WARNING_PERCENT = 90;
const FILES_SHOWN_MAX = 200;

/** @param {Schemas["DiskSpace"]} disk */
export function usedPercent({ total_bytes, free_bytes }) {
  return Math.round((100 * (total_bytes - free_bytes)) / (total_bytes || 1));
}

/**
 * A choice for the value `node` of the URL.
 * @param {string} unchosen
 */
export function nodeFilter(unchosen) {
  const chosen = queryNumber("node");
  /** @type {(node: number) => [string, string]} */
  const choice = (node) => [`${node}`, `Node ${node}`];
  const select = filter("Node", "node", [["", unchosen], ...(chosen === undefined ? [] : [choice(chosen)])]);
  get("/cluster", {}).then(
    ({ nodes }) => {
      const others = nodes.filter(({ node }) => node !== chosen).map(({ node }) => choice(node));
      select.append(...others.map(([value, text]) => h("option", { value }, text)));
    },
    () => select.append(h("option", { disabled: true }, "Other nodes are unknown")),
  );
  return select;
}

/** @param {Schemas["DiskSpace"] | null | undefined} disk */
function diskUse(disk) {
  if (!disk) return NONE;
  const percent = usedPercent(disk);
  return [
    bar(percent, 100, percent >= DISK_WARNING_PERCENT ? "warn" : "accent"),
    note(`${bytes(disk.free_bytes)} free of ${bytes(disk.total_bytes)}`),
  ];
}

/** @param {Schemas["ClusterNode"] | undefined} member @param {boolean} responds */
function nodeState(member, responds) {
  if (member?.away) return badge("away", "bad");
  if (!responds) return badge("no response", "bad");
  if (member?.decommissioned) return badge("decommissioned", "warn");
  return member?.draining ? badge("draining", "warn") : badge("up", "good");
}

/** @param {Got<"/cluster">} cluster @param {Got<"/nodes">} reports */
function nodeTable(cluster, reports) {
  const numbers = new Set([...cluster.nodes, ...reports.items].map(({ node }) => node));
  const rows = [...numbers].map((node) => ({
    node,
    member: cluster.nodes.find((it) => it.node === node),
    report: reports.items.find((it) => it.node === node),
  }));
  return table("Nodes", rows, [
    {
      title: "Node",
      cell: ({ node, member }) => [
        h("strong", "", `Node ${node}`),
        note(member?.kafka, member?.rack && ` · ${member.rack}`),
      ],
    },
    {
      title: "State",
      cell: ({ member, report }) => [
        nodeState(member, Boolean(report)),
        " ",
        member?.votes && badge("voter"),
        note(member?.hindrance),
      ],
    },
    {
      title: "Version",
      cell: ({ report }) => [plain(report?.version), note(report && `up ${duration(report.uptime_ms)}`)],
    },
    { title: "Disk", cell: (it) => diskUse(it.report?.disk) },
    { title: "Partitions", kind: "number", cell: (it) => count(it.report?.partitions) },
    { title: "Connections", kind: "number", cell: (it) => count(it.report?.connections) },
    { title: "In", kind: "number", cell: (it) => byteRate(it.report?.rates.bytes_in) },
    { title: "Out", kind: "number", cell: (it) => byteRate(it.report?.rates.bytes_out) },
    { title: "Actions", kind: "actions", cell: ({ member }) => cluster.node != null && member && nodeButtons(member) },
  ]);
}

/** @param {Schemas["ClusterReplica"]} replica */
function replicaBadge({ node, state }) {
  if (state === "serves") return badge(`Node ${node} leads`, "accent");
  if (state === "follows") return badge(`Node ${node} in sync`);
  return badge(`Node ${node} ${state ?? "unknown"}`, "warn");
}

/** @param {Schemas["ClusterShard"]} shard */
function shardWork({ moves_to, next_copies, draining, underreplicated_files }) {
  const work = [
    moves_to != null && `Node ${moves_to} will lead`,
    ...next_copies.map((node) => `Node ${node} gets a replica`),
    draining && `Copying ${plural(draining, "partition")}`,
    underreplicated_files && plural(underreplicated_files, "under-replicated file"),
  ];
  return plain(work.filter(Boolean).join(" · "));
}

/** @param {Got<"/cluster">} cluster */
function shardsAndMoves({ shards, moves, moves_pending }) {
  const replicas = table("Shards", shards, [
    { title: "Shard", cell: (it) => [plain(it.shard), " ", it.owner == null && badge("no leader", "bad")] },
    { title: "Replicas", cell: (it) => row(it.copies.map(replicaBadge)) },
    { title: "Purpose", cell: (it) => it.purpose },
    { title: "Epoch", kind: "number", cell: (it) => plain(it.epoch) },
    { title: "In progress", kind: "name", cell: shardWork },
  ]);
  return [
    card("Shards and their replicas", replicas),
    card(
      "Moves",
      moves_pending > 0 ? movesTable(moves, moves_pending) : empty("No partition is moving"),
      button("Rebalance", rebalance),
    ),
  ];
}

/** @param {Got<"/cluster">} cluster */
function warnings({ outdated_seconds, level, level_available }) {
  return h(
    "div",
    "optional stack",
    outdated_seconds != null &&
      notice("warn", `This node cannot reach the metadata. Its view is ${outdated_seconds} s old.`),
    level < level_available &&
      notice(
        "warn",
        row(
          `All nodes support level ${level_available}; the cluster uses ${level}.`,
          button("Finish upgrade", upgrade),
        ),
      ),
  );
}

function nodes() {
  return [
    live(
      (signal) => get("/cluster/balance", {}, signal),
      ({ is_balanced, verdict }) => notice(is_balanced ? "good" : "warn", prose(capital(verdict))),
      { hidesRefusal: true },
    ),
    live(
      (signal) => Promise.all([get("/cluster", {}, signal), get("/nodes", { limit: NODES_MAX }, signal)]),
      ([cluster, reports]) => [
        warnings(cluster),
        card("Nodes", [incomplete(reports), nodeTable(cluster, reports)]),
        cluster.node != null && shardsAndMoves(cluster),
      ],
    ),
  ];
}

/** @param {Schemas["Hold"]} hold */
function holder(hold) {
  switch (hold.kind) {
    case "log":
      return h(
        "span",
        "",
        hold.topic ? [topicLink(hold.topic), `/${hold.partition}`] : "no topic",
        ` (${bytes(hold.bytes)})`,
      );
    case "readers":
      return plural(hold.count, "reader");
    case "until":
      return `a grace period until ${time(hold.ms)}`;
    case "open":
      return "being written";
    case "damage":
      return badge("damaged", "bad");
  }
}

/** @param {Got<"/space">} space */
function files({ candidates, is_cut }) {
  if (candidates.length === 0) return empty("No files");
  const byWaste = candidates.toSorted((a, b) => b.bytes - b.live_bytes - (a.bytes - a.live_bytes));
  const total = `${is_cut ? "more than " : ""}${count(candidates.length)}`;
  return [
    table("Files and objects", byWaste.slice(0, FILES_SHOWN_MAX), [
      { title: "File or object", kind: "name", cell: (it) => [h("code", "", it.place), note(it.engine)] },
      { title: "Size", kind: "number", cell: (it) => bytes(it.bytes) },
      { title: "Live", kind: "number", cell: (it) => bytes(it.live_bytes) },
      {
        title: "Kept by",
        kind: "wide",
        cell: (it) => (it.holds.length > 0 ? some(it.holds, holder) : badge("reclaimable", "good")),
      },
    ]),
    candidates.length > FILES_SHOWN_MAX && h("footer", "", `The ${FILES_SHOWN_MAX} with most dead bytes, of ${total}`),
  ];
}

function space() {
  const content = live((signal) => get("/space", { node: queryNumber("node") }, signal), files, { isManual: true });
  return listCard(
    content,
    nodeFilter("This node"),
    button("Refresh", refresh),
    button("Reclaim now", () => reclaim(queryNumber("node"))),
  );
}

/** @param {Got<"/jobs">} found */
function jobsTable({ jobs, unanswered }) {
  return [
    incomplete({ unanswered }),
    table("Background jobs", jobs, [
      { title: "Job", cell: (it) => it.name },
      { title: "Node", cell: (it) => plain(it.node) },
      { title: "State", cell: (it) => (it.fault ? badge("overdue", "bad") : badge("ok", "good")) },
      { title: "Last success", cell: (it) => time(it.last_success_ms) },
      { title: "Last failure", cell: (it) => time(it.last_error_ms) },
      { title: "Cause", kind: "wide", cell: (it) => prose(it.fault ?? it.last_error ?? NONE) },
    ]),
  ];
}

function jobs() {
  return card(
    "Background jobs",
    live((signal) => get("/jobs", {}, signal), jobsTable),
  );
}

/** @param {string} [tab] */
export function clusterPage(tab) {
  return [
    heading("Cluster", "Partitions belong to shards, and each shard has one leader and its replicas."),
    tabs(["cluster"], tab, { Nodes: nodes, Space: space, Jobs: jobs }),
  ];
}
