// The settings of a node, with their origins.

import { get } from "../api.js";
import { plain } from "../format.js";
import { query, queryNumber } from "../route.js";
import { h } from "../ui/dom.js";
import { badge, heading, note, prose } from "../ui/parts.js";
import { list, listCard, searchBox } from "../ui/table.js";
import { nodeFilter } from "./cluster.js";

/** @param {import("../api.js").Schemas["NodeSetting"]} setting */
function origin(setting) {
  if (setting.origin === "default") return badge("default");
  return [badge(setting.origin, "accent"), note(setting.default && `Default: ${setting.default}`)];
}

export function settingsPage() {
  const settings = list({
    label: "Settings",
    load: (paging, signal) =>
      get("/settings", { ...paging, node: queryNumber("node"), search: query("search") }, signal),
    columns: [
      { title: "Setting", kind: "wide", cell: (it) => [h("strong", "", it.key), note(prose(it.meaning))] },
      { title: "Value", kind: "name", cell: (it) => h("code", "", plain(it.value)) },
      { title: "Origin", kind: "name", cell: origin },
    ],
    whenEmpty: ["No settings", "The node reports none."],
  });
  return [
    heading("Settings", "A node takes these from flags, variables and its configuration file when it starts."),
    listCard(settings, searchBox("Find a setting"), nodeFilter("This node")),
  ];
}
