// Links, which copy topics from other clusters: the list of all, and the page of one.

import { get } from "../api.js";
import { byteRate, count, duration, NONE, plain, time } from "../format.js";
import { href } from "../route.js";
import { live } from "../ui/live.js";
import { badge, button, card, figures, heading, link, note, notice, prose, row, topicLink } from "../ui/parts.js";
import { list, listCard, table } from "../ui/table.js";
import { createLink, deleteLink, failOver, pause, promote, rescue, resume, verify } from "./link-actions.js";

/** @typedef {import("../api.js").Schemas["LinkStatus"]} Link */
/** @typedef {Link["topics"][number]} Topic */

const TOPICS_MAX = 500;
/** @type {Record<Link["state"] | Topic["state"], import("../ui/parts.js").Tone>} */
const TONES = {
  copying: "good",
  paused: "warn",
  finished: "neutral",
  stopped: "bad",
  switching: "warn",
  promoted: "accent",
  failed_over: "second",
  rescuing: "good",
};

/** @param {Link | Topic} it */
function state(it) {
  return badge(it.state.replace("_", " "), TONES[it.state]);
}

/** @param {number | null | undefined} ms */
function age(ms) {
  return ms == null ? NONE : duration(ms);
}

/** @type {import("../ui/table.js").Column<Pick<Topic, "lag_records" | "lag_ms">>[]} */
const LAG = [
  { title: "Lag", kind: "number", cell: (it) => count(it.lag_records) },
  { title: "Behind", kind: "number", cell: (it) => age(it.lag_ms) },
];

/** @param {Topic[]} topics */
function topicsCard(topics) {
  /** @param {Topic} topic */
  const urgency = (topic) => (topic.state === "stopped" ? Number.MAX_SAFE_INTEGER : (topic.lag_records ?? 0));
  const shown = topics.length > TOPICS_MAX ? [...topics].sort((a, b) => urgency(b) - urgency(a)) : topics;
  return card(topics.length > TOPICS_MAX ? `The ${TOPICS_MAX} topics that are furthest behind` : "Topics", [
    table("Topics", shown.slice(0, TOPICS_MAX), [
      { title: "Topic", kind: "name", cell: (it) => topicLink(it.topic) },
      { title: "State", kind: "name", cell: (it) => [state(it), it.switched_ms != null && note(time(it.switched_ms))] },
      { title: "Partitions", kind: "number", cell: (it) => count(it.partitions.length) },
      ...LAG,
    ]),
  ]);
}

/** @param {Topic[]} topics */
function abortedCard(topics) {
  const aborted = topics.flatMap(({ topic, aborted }) => aborted.map((it) => ({ topic, ...it })));
  const rows = table("Aborted transactions", aborted.slice(0, TOPICS_MAX), [
    { title: "Partition", kind: "name", cell: (it) => `${it.topic}/${it.partition}` },
    { title: "Producer", kind: "number", cell: (it) => plain(it.producer_id) },
    { title: "First offset", kind: "number", cell: (it) => plain(it.first_offset) },
  ]);
  return aborted.length > 0 && card("Transactions that the failover aborted", rows);
}

/** @param {Link} it */
function actions({ name, state, topics }) {
  const isSwitched = topics.some((it) => it.switched_ms != null);
  const hasCopies = topics.some((it) => it.switched_ms == null && it.state !== "rescuing");
  return row(
    state === "copying" && button("Pause", () => pause(name)),
    (state === "paused" || topics.some((it) => it.state === "stopped")) && button("Resume", () => resume(name)),
    button("Verify", () => verify(name)),
    hasCopies && button("Promote", () => promote(name), "primary"),
    hasCopies && button("Fail over", () => failOver(name), "danger"),
    isSwitched && button("Rescue", () => rescue(name)),
    !hasCopies && button("Delete link", () => deleteLink(name), "danger"),
  );
}

/** @param {Link} it */
function details(it) {
  return [
    actions(it),
    it.faults.map((fault) => notice("bad", prose(fault))),
    figures({
      State: state(it),
      Source: it.source.join(", "),
      Lag: count(it.lag_records),
      Behind: age(it.lag_ms),
      "Age of group offsets": age(it.groups_lag_ms),
      "Rate limit": byteRate(it.bytes_per_second),
    }),
    topicsCard(it.topics),
    abortedCard(it.topics),
    it.notes.map((text) => notice("warn", prose(text))),
  ];
}

/** @param {string} name */
export function linkPage(name) {
  return [
    heading(name, "After a switch, the lag of a topic is what the source has beyond it."),
    live((signal) => get("/links/{link}", { link: name }, signal), details),
  ];
}

export function linksPage() {
  const links = list({
    label: "Links",
    load: (paging, signal) => get("/links", paging, signal),
    columns: [
      { title: "Link", kind: "name", cell: (it) => link(href(["links", it.name]), it.name) },
      { title: "State", kind: "name", cell: (it) => [state(it), note(prose(it.faults[0] ?? ""))] },
      { title: "Source", kind: "name", cell: (it) => it.source.join(", ") },
      { title: "Topics", kind: "number", cell: (it) => count(it.topic_count) },
      ...LAG,
    ],
    whenEmpty: ["No links", "Create one to move in from Kafka, or to make this cluster a second site."],
  });
  return [
    heading(
      "Links",
      "Copy topics from other clusters at the same offsets.",
      button("Create link", createLink, "primary"),
    ),
    listCard(links),
  ];
}
