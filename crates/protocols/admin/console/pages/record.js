// One record in a drawer: its key, value and headers, the download, and where it is stored.

import { download, get } from "../api.js";
import { bytes, exactTime, indentedJson, plain, plural } from "../format.js";
import { setQuery } from "../route.js";
import { copyButton, openDialog } from "../ui/dialog.js";
import { fill, h } from "../ui/dom.js";
import { once } from "../ui/live.js";
import { badge, button, empty, failure, figures, note, notice, row } from "../ui/parts.js";
import { table } from "../ui/table.js";

/** @import { Schemas } from "../api.js" */
/** @typedef {Schemas["Preview"] | null | undefined} Part a key or a value */

/** The most that the API sends as a preview. */
const DETAIL_BYTES = 65_536;
const HEX_LINE_BYTES = 16;

/** @param {Schemas["Preview"]} part */
function bytesOf({ data, encoding }) {
  return encoding === "text" ? [...new TextEncoder().encode(data)] : [...atob(data)].map((byte) => byte.charCodeAt(0));
}

/** @param {number[]} values */
function hex(values) {
  return values.map((value) => value.toString(16).padStart(2, "0")).join(" ");
}

/** @param {number[]} values */
function hexDump(values) {
  const lines = [];
  for (let at = 0; at < values.length; at += HEX_LINE_BYTES) {
    const line = values.slice(at, at + HEX_LINE_BYTES);
    const letters = String.fromCharCode(...line).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(4, "0")}  ${hex(line).padEnd(3 * HEX_LINE_BYTES)} ${letters}`);
  }
  return lines.join("\n");
}

/** @param {Part} part */
export function preview(part, className = "preview") {
  if (!part) return badge("null");
  if (part.decoded) return h("code", className, part.decoded.json, part.decoded.is_cut && "…");
  if (part.bytes === 0) return badge("empty");
  const text = part.encoding === "text" ? part.data : [badge("hex"), " ", hex(bytesOf(part))];
  return h("code", className, text, part.is_cut && "…");
}

/** @param {string[]} tokens */
function highlighted(tokens) {
  const code = h("code");
  for (const [index, token] of tokens.entries()) {
    if (tokens[index + 1] === ": ") code.append(h("span", "accent", token));
    else code.append(/^[\w-]/.test(token) ? h("span", "second", token) : token);
  }
  return code;
}

/** @param {string} title @param {Part} part @param {HTMLElement} [action] */
function viewer(title, part, action) {
  if (!part?.bytes) return row(h("h3", "", title), preview(part));
  const isText = part.encoding === "text";
  const json = isText && !part.is_cut ? indentedJson(part.data) : null;
  const { decoded } = part;
  const tokens = decoded ? (indentedJson(decoded.json) ?? [`${decoded.json}…`]) : json;
  const formats = [tokens && "JSON", isText && "Text", "Hex"].map((name) => name && h("option", "", name));
  const format = h("select", { ariaLabel: `Format of the ${title.toLowerCase()}` }, formats);
  const text = h("pre", { tabIndex: 0 });
  const show = () => {
    if (tokens && format.value === "JSON") fill(text, highlighted(tokens));
    else fill(text, format.value === "Text" ? part.data : hexDump(bytesOf(part)));
  };
  format.onchange = show;
  show();
  return [
    h("div", "heading", row(h("h3", "", title), note(bytes(part.bytes))), row(format, copyButton(text), action)),
    part.is_cut && notice("warn", `Only the first ${bytes(bytesOf(part).length)} of ${bytes(part.bytes)} are shown.`),
    part.decode_error && notice("warn", `Not decoded: ${part.decode_error}.`),
    text,
    decoded && note(`Decoded with ${decoded.schema}.`),
  ];
}

/** @param {Schemas["RecordLocation"]} location */
function copies({ forms, flaw }) {
  return [
    flaw && notice("bad", flaw),
    table("Stored copies", forms, [
      { title: "Engine", cell: (it) => it.engine },
      { title: "File or object", kind: "wide", cell: (it) => h("code", "", it.place || "in memory") },
      { title: "At byte", kind: "number", cell: (it) => plain(it.at) },
      { title: "State", cell: (it) => badge(it.state, it.state === "quarantined" ? "bad" : "neutral") },
    ]),
  ];
}

/** @param {string} topic @param {Schemas["Record"]} record */
function details(topic, { partition, offset, timestamp_ms, key, value, headers, headers_omitted }) {
  const name = { topic, partition, offset };
  const path = "/topics/{topic}/partitions/{partition}/records/{offset}";
  const progress = h("div", "optional");
  const save = button("Download", async () => {
    fill(progress, note("Downloading…"));
    const saved = download(`${path}/value`, name, `${topic}-${partition}-${offset}.bin`);
    fill(progress, await saved.then(() => null, failure));
  });
  const headerTable = table("Headers", headers, [
    { title: "Header", kind: "name", cell: (it) => it.name },
    { title: "Value", kind: "wide", cell: (it) => preview(it.value, "") },
  ]);
  /** @type {HTMLElement} */
  const stored = h(
    "div",
    "",
    button("Show where it is stored", () =>
      fill(
        stored,
        once(() => get(`${path}/location`, name), copies),
      ),
    ),
  );
  return h(
    "div",
    "stack",
    figures({ Partition: plain(partition), Offset: plain(offset), Time: exactTime(timestamp_ms) }),
    viewer("Key", key),
    viewer("Value", value, save),
    progress,
    headers.length > 0 && headerTable,
    headers_omitted > 0 && note(`Not shown: ${plural(headers_omitted, "more header")}.`),
    stored,
  );
}

/** @param {string} topic @param {number} partition @param {number} offset */
export function showRecord(topic, partition, offset) {
  const load = () =>
    get("/topics/{topic}/records", { topic, partition, offset, limit: 1, preview_bytes: DETAIL_BYTES });
  const content = once(load, ({ items: [record] }) =>
    record?.offset === offset
      ? details(topic, record)
      : empty("No record at this offset", "It may have been trimmed or compacted."),
  );
  const close = h("button", { className: "close", onclick: () => dialog.close() }, "Close");
  const dialog = openDialog(`${topic}/${partition}@${offset}`, [close, content], "drawer");
  setQuery({ record: `${partition}-${offset}` });
  dialog.addEventListener("close", () => setQuery({ record: null }));
}
