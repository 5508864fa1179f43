// The recent events of all nodes.

import { get } from "../api.js";
import { plain, time } from "../format.js";
import { query, queryChoice, queryNumber } from "../route.js";
import { badge, heading } from "../ui/parts.js";
import { filter, list, listCard, searchBox } from "../ui/table.js";
import { nodeFilter } from "./cluster.js";

const TONES = /** @type {const} */ ({ audit: "second", info: "neutral", warning: "warn", error: "bad" });

/** @param {import("../api.js").Schemas["Event"]} event */
export function eventLevel({ level }) {
  return badge(level, TONES[level]);
}

export function eventsPage() {
  const events = list({
    label: "Events",
    load: (paging, signal) => {
      const level = queryChoice("level", ["info", "warning", "error"]);
      return get("/events", { ...paging, level, node: queryNumber("node"), search: query("search") }, signal);
    },
    columns: [
      { title: "Time", cell: (it) => time(it.time_ms) },
      { title: "Node", cell: (it) => plain(it.node) },
      { title: "Level", cell: eventLevel },
      { title: "Message", kind: "name", cell: (it) => it.message },
    ],
    whenEmpty: ["No events", "Nothing of this level has happened since the nodes started."],
  });
  const level = filter("Level", "level", [
    ["", "All levels"],
    ["info", "All but audit"],
    ["warning", "Warnings and errors"],
    ["error", "Errors"],
  ]);
  return [
    heading("Events", "The latest lines of each node's log, newest first."),
    listCard(events, searchBox("Find an event"), level, nodeFilter("All nodes")),
  ];
}
