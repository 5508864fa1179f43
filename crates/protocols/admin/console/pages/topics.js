// The list of topics, and the charts of traffic that a topic and the overview share.

import { get } from "../api.js";
import { byteRate, bytes, count, MINUTE_MS, rate } from "../format.js";
import { query, queryChoice, queryNumber } from "../route.js";
import { timeChart } from "../ui/chart.js";
import { h } from "../ui/dom.js";
import { badge, button, card, heading, row, topicLink } from "../ui/parts.js";
import { filter, list, listCard, searchBox } from "../ui/table.js";
import { deletedTopics } from "./deleted.js";
import { createTopic } from "./topic-actions.js";

/** @import { Schemas } from "../api.js" */

/** A choice of how far back the charts go. The nodes keep 15 minutes. */
export function periodFilter() {
  return filter("Period of the charts", "minutes", [
    ["", "Last 15 minutes"],
    ["5", "Last 5 minutes"],
    ["1", "Last minute"],
  ]);
}

/** @param {Schemas["RateHistory"]} history */
export function trafficCharts({ points: all, interval_ms, unanswered }) {
  const periodMs = (queryNumber("minutes") ?? Infinity) * MINUTE_MS;
  const points = all.slice(-1 - periodMs / interval_ms);
  const times = points.map((point) => point.time_ms);
  /** @param {"bytes" | "records"} unit @returns {import("../ui/chart.js").Series[]} */
  const series = (unit) => [
    { label: "In", tone: "accent", values: points.map((point) => point[`${unit}_in`]) },
    { label: "Out", tone: "second", values: points.map((point) => point[`${unit}_out`]) },
  ];
  const missing = () => unanswered.map(({ node }) => badge(`without node ${node}`, "warn"));
  return h(
    "div",
    "columns",
    card("Throughput", timeChart(times, series("bytes"), byteRate, 1024), missing()),
    card("Records", timeChart(times, series("records"), rate, 1000), missing()),
  );
}

/** @param {Schemas["TopicSummary"]} topic */
function name({ name, is_internal, unavailable_partitions }) {
  const unavailable = unavailable_partitions > 0 && badge(`${unavailable_partitions} unavailable`, "bad");
  return row(topicLink(name), is_internal && badge("internal"), unavailable);
}

export function topicsPage() {
  const topics = list({
    label: "Topics",
    load: (paging, signal) => {
      const sort = queryChoice("sort", ["name", "bytes", "disk", "rate_in", "rate_out"]);
      return get("/topics", { ...paging, search: query("search"), sort }, signal);
    },
    columns: [
      { title: "Topic", kind: "name", sort: "name", cell: name },
      { title: "Profile", cell: (it) => it.profile },
      { title: "Partitions", kind: "number", cell: (it) => count(it.partitions) },
      { title: "Records", kind: "number", cell: (it) => count(it.size.records) },
      { title: "Size", kind: "number", sort: "bytes", cell: (it) => bytes(it.size.bytes) },
      { title: "On disk", kind: "number", sort: "disk", cell: (it) => bytes(it.size.disk_bytes) },
      { title: "In objects", kind: "number", cell: (it) => bytes(it.size.object_bytes) },
      { title: "In", kind: "number", sort: "rate_in", cell: (it) => byteRate(it.rates.bytes_in) },
      { title: "Out", kind: "number", sort: "rate_out", cell: (it) => byteRate(it.rates.bytes_out) },
    ],
    whenEmpty: ["No topics", "Create one, or let a client write to one. Only topics that you may describe are listed."],
  });
  return [
    heading(
      "Topics",
      "Shared by all protocols. Sizes are those of one replica.",
      button("Create topic", createTopic, "primary"),
    ),
    listCard(topics, searchBox("Find a topic")),
    deletedTopics(),
  ];
}
