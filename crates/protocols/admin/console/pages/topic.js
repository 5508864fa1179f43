// One topic: its traffic and partitions, its readers of all protocols, where its offsets are stored, and its settings.

import { get } from "../api.js";
import { byteRate, bytes, count, NONE, plain, time } from "../format.js";
import { href } from "../route.js";
import { legendItem, spanBar } from "../ui/chart.js";
import { h } from "../ui/dom.js";
import { live } from "../ui/live.js";
import { badge, button, card, empty, figures, heading, link, note, prose, row, rowButton, tabs } from "../ui/parts.js";
import { list, table } from "../ui/table.js";
import { topicReaders } from "./readers.js";
import { recordBrowser } from "./records.js";
import { topicSchema } from "./schemas.js";
import { topicTable } from "./tables.js";
import { addPartitions, appendRecord, deleteTopic, editSetting, movePartition, trimTopic } from "./topic-actions.js";
import { periodFilter, trafficCharts } from "./topics.js";
import { producerList } from "./transactions.js";

/** @import { Schemas } from "../api.js" */

/** @type {Record<Schemas["StoragePlace"], { label: string, tone: import("../ui/parts.js").Tone }>} */
const PLACES = {
  disk: { label: "Disk", tone: "accent" },
  objects: { label: "Object store", tone: "second" },
  bookkeeper: { label: "BookKeeper", tone: "good" },
  earlier_shard: { label: "Shard before a move", tone: "neutral" },
};

/** @param {string} topic @param {import("../ui/table.js").Column<Schemas["PartitionDetail"]>[]} columns */
function partitionList(topic, columns) {
  return list({
    label: "Partitions",
    load: (paging, signal) => get("/topics/{topic}/partitions", { topic, ...paging }, signal),
    columns: [
      {
        title: "Partition",
        cell: ({ partition }) => link(href(["topics", topic, "records"], { partition }), plain(partition)),
      },
      ...columns,
    ],
    whenEmpty: ["No partitions", "The topic is being created or deleted."],
  });
}

/** @param {Schemas["PartitionDetail"]} partition */
function replicas({ replicas, in_sync }) {
  return replicas.map((node) => [in_sync.includes(node) ? badge(`${node}`) : badge(`${node} behind`, "warn"), " "]);
}

/** @param {Schemas["PartitionDetail"]} partition */
function state({ log }) {
  if (!log) return badge("unavailable", "bad");
  return log.closed ? [badge("closed", "warn"), note(log.closed)] : badge("open", "good");
}

/** @param {string} topic */
function summary(topic) {
  const totals = live(
    (signal) => get("/topics/{topic}", { topic }, signal),
    ({ partitions, size, rates, profile }) =>
      figures({
        Partitions: count(partitions),
        Records: count(size.records),
        Size: bytes(size.bytes),
        In: byteRate(rates.bytes_in),
        Out: byteRate(rates.bytes_out),
        Profile: profile,
      }),
  );
  const partitions = partitionList(topic, [
    { title: "State", kind: "name", cell: state },
    { title: "Leader", cell: (it) => (it.leader == null ? NONE : `Node ${it.leader}`) },
    { title: "Replicas", cell: replicas },
    { title: "Start", kind: "number", cell: (it) => plain(it.log?.start) },
    { title: "End", kind: "number", cell: (it) => plain(it.log?.end) },
    { title: "Size", kind: "number", cell: (it) => bytes(it.log?.size.bytes) },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ partition }) => rowButton("Move", `partition ${partition}`, () => movePartition(topic, partition)),
    },
  ]);
  return [
    totals,
    live((signal) => get("/topics/{topic}/history", { topic }, signal), trafficCharts, { hidesRefusal: true }),
    card(
      "Partitions",
      partitions,
      button("Add partitions", () => addPartitions(topic)),
    ),
  ];
}

/**
 * A lane for each place, because offsets can be in two places at once.
 * @param {Schemas["PartitionDetail"]} partition
 */
function offsetPicture({ log }) {
  if (!log) return badge("unavailable", "bad");
  if (log.ranges.length === 0) return note("No records");
  const places = [...new Set(log.ranges.map((range) => range.place))];
  const lanes = places.map((place) => {
    const spans = log.ranges.filter((range) => range.place === place).map((range) => ({ ...range, ...PLACES[place] }));
    return spanBar(spans, log.start, log.end);
  });
  const keys = log.ranges.map((range) => {
    const { tone, label } = PLACES[range.place];
    return legendItem(tone, `${label}: ${range.start}–${range.end - 1}, ${bytes(range.bytes)}`);
  });
  return [lanes, note(row(keys))];
}

/** @param {Schemas["Cost"]} cost */
function costs({ since_ms, requests, stored_bytes, money_a_month }) {
  if (since_ms == null) return empty("No object store", "The setting objects.url adds one.");
  /** @param {number} amount */
  const money = (amount) => amount.toFixed(4);
  const stored = `Storing ${bytes(stored_bytes)} costs ${money(money_a_month)} a month, at the prices in the settings.`;
  return [
    table("Requests", requests, [
      { title: "Purpose", cell: (it) => it.purpose },
      { title: "Request", cell: (it) => it.request },
      { title: "Count", kind: "number", cell: (it) => count(it.count) },
      { title: "Bytes", kind: "number", cell: (it) => bytes(it.bytes) },
      { title: "Cost", kind: "number", cell: (it) => money(it.money) },
    ]),
    h("footer", "", `Requests since ${time(since_ms)}. ${stored}`),
  ];
}

/** @param {string} topic */
function storage(topic) {
  const partitions = partitionList(topic, [
    { title: "Start", kind: "number", cell: (it) => plain(it.log?.start) },
    { title: "Offsets", kind: "wide", cell: offsetPicture },
    { title: "End", cell: (it) => plain(it.log?.end) },
    { title: "Size", kind: "number", cell: (it) => bytes(it.log?.size.bytes) },
  ]);
  const cost = live((signal) => get("/topics/{topic}/cost", { topic }, signal), costs);
  return [
    card(
      "Where the offsets are stored",
      partitions,
      button("Trim", () => trimTopic(topic), "danger"),
    ),
    card("Cost in the object store", cost),
  ];
}

/** @param {Schemas["TopicDetail"]} topic */
function settingsTable({ name, settings }) {
  if (!settings) return empty("You have no permission to see this", "It needs DescribeConfigs on the topic.");
  return table("Settings", settings, [
    { title: "Setting", kind: "wide", cell: (it) => [h("strong", "", it.key), note(prose(it.description))] },
    { title: "Value", kind: "name", cell: (it) => [h("code", "", plain(it.value)), note(it.note)] },
    { title: "Origin", cell: (it) => badge(it.origin, it.origin === "default" ? "neutral" : "accent") },
    { title: "Actions", kind: "actions", cell: (it) => rowButton("Change", it.key, () => editSetting(name, it)) },
  ]);
}

/** @param {string} topic @param {string} [tab] */
export function topicPage(topic, tab) {
  const append = button("Append record", () => appendRecord(topic), "primary");
  const remove = button("Delete topic", () => deleteTopic(topic), "danger");
  return [
    heading(topic, "Topic", !tab && periodFilter(), remove, append),
    tabs(["topics", topic], tab, {
      Summary: () => summary(topic),
      Records: () => recordBrowser(topic),
      Readers: () => topicReaders(topic),
      Producers: () => card("Producers", producerList(topic)),
      Table: () => topicTable(topic),
      Schema: () => topicSchema(topic),
      Storage: () => storage(topic),
      Settings: () =>
        card(
          "Settings",
          live((signal) => get("/topics/{topic}", { topic }, signal), settingsTable),
        ),
    }),
  ];
}
