// Schemas: the subjects of the registry and the Pulsar schemas of topics, their versions and settings.

import { get, send } from "../api.js";
import { ApiError } from "../error.js";
import { command, count, indentedJson, plain, time } from "../format.js";
import { href, query } from "../route.js";
import { action, copyButton, openDialog } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { checkField, choiceField, field, lines, pairs, textField } from "../ui/form.js";
import { live, once } from "../ui/live.js";
import { badge, button, card, empty, heading, link, note, notice, prose, row, rowButton } from "../ui/parts.js";
import { list, listCard, searchBox, table } from "../ui/table.js";

/** @import { Schemas } from "../api.js" */
/** @import { Values } from "../ui/form.js" */
/** @typedef {{ subject?: string, topic?: string }} Owner with neither, all subjects */

const LEVELS = ["BACKWARD", "FORWARD", "FULL"].flatMap((level) => [level, `${level}_TRANSITIVE`]);
const MODES = ["READWRITE", "READONLY", "READONLY_OVERRIDE", "IMPORT"];

/** @param {string[]} names */
function choices(names) {
  return Object.fromEntries(names.map((name) => [name, name]));
}

/** @param {string} verb @param {Owner} owner @param {Parameters<typeof command>[2]} flags */
function schemaCommand(verb, { subject, topic }, flags) {
  return command(`schema ${verb}`, subject ? [subject] : [], { topic, ...flags });
}

/** @param {string} line */
function reference(line) {
  const [, name, subject, version] = line.match(/^(.+)=(.+):(-?\d+)$/) ?? [];
  if (!name) throw new ApiError(`"${line}" is not a reference. Write name=subject:version.`, 0, "not_done");
  return { name, subject, version: Number(version) };
}

/** @param {Values} values */
function subjectBody({ schema, type, more }) {
  return { schema, type: type || undefined, references: lines(more).map(reference) };
}

/** @param {Values} values */
function topicBody({ schema, type, more }) {
  return { schema, type: type || undefined, properties: more ? Object.fromEntries(pairs(more)) : undefined };
}

/** @param {Schemas["SchemaCheck"]} check */
function verdict({ compatible, reasons, version }) {
  if (compatible) return notice("good", version == null ? "It is compatible." : `It is version ${version} already.`);
  return notice("warn", "It is incompatible.", ...reasons.map((reason) => note(prose(reason))));
}

/** @param {Owner} owner */
function register({ subject = "", topic }) {
  const usual = "As the latest version, or AVRO";
  action({
    title: "Register a schema",
    verb: "Register",
    content: [
      !topic && field("Subject", "subject", { required: true, value: subject, placeholder: "orders-value" }),
      topic
        ? field("Type", "type", { placeholder: usual })
        : choiceField("Type", "type", { "": usual, ...choices(["AVRO", "PROTOBUF", "JSON"]) }),
      textField("Definition", "schema", { rows: 10, required: !topic }),
      textField(`${topic ? "Properties" : "References"}, one on each line`, "more", {
        rows: 2,
        placeholder: topic ? "name=value" : "name=subject:version",
      }),
    ],
    command: ({ subject, type, more }) =>
      schemaCommand(
        "register",
        { subject, topic },
        { file: "FILE", type, [topic ? "property" : "reference"]: lines(more) },
      ),
    preview: async (values) =>
      verdict(
        topic
          ? await send("post", "/topics/{topic}/schema/check", { topic }, topicBody(values))
          : await send("post", "/subjects/{subject}/check", { subject: values.subject }, subjectBody(values)),
      ),
    run: async (values) => {
      const { version } = topic
        ? await send("post", "/topics/{topic}/schema/versions", { topic }, topicBody(values))
        : await send("post", "/subjects/{subject}/versions", { subject: values.subject }, subjectBody(values));
      return `The schema is version ${version}.`;
    },
  });
}

/** @param {Owner} owner @param {"compatibility" | "mode"} setting @param {string} current */
function changeSetting({ subject, topic }, setting, current) {
  const levels = [...LEVELS, ...(topic ? ["ALWAYS_COMPATIBLE", "ALWAYS_INCOMPATIBLE"] : ["NONE"])];
  const values = { ...choices(setting === "mode" ? MODES : levels), INHERIT: "The default" };
  action({
    title: `Change the ${setting} of ${subject ?? topic ?? "subjects that have none of their own"}`,
    verb: "Save",
    content: choiceField("Value", "set", values, current),
    command: ({ set }) => schemaCommand(setting, { subject, topic }, { set }),
    run: ({ set }) => {
      if (topic) return send("patch", "/topics/{topic}/schema", { topic }, { compatibility: set });
      if (subject) return send("patch", "/subjects/{subject}", { subject }, { [setting]: set });
      return send("patch", "/schemas/settings", {}, { [setting]: set });
    },
    done: `The ${setting} was saved.`,
  });
}

/** @param {Owner} owner @param {number} [version] all by default */
function deleteVersions({ subject = "", topic }, version) {
  /** @param {Values} values @param {boolean} dry_run */
  const request = ({ permanent }, dry_run) =>
    topic
      ? send("delete", "/topics/{topic}/schema", { topic, permanent: !!permanent, dry_run })
      : send("delete", "/subjects/{subject}", { subject, version, permanent: !!permanent, dry_run });
  const effect = topic
    ? "Pulsar's consumers can no longer fetch these versions to decode messages."
    : "Records stay readable after a soft deletion, which must come before a permanent one.";
  action({
    title: `Delete ${version ? `version ${version}` : "all versions"} of ${topic ?? subject}`,
    verb: "Delete",
    isDestructive: true,
    content: [h("p", "", effect), checkField("Permanently: nothing can decode their records afterwards", "permanent")],
    command: ({ permanent }) => schemaCommand("delete", { subject, topic }, { version, permanent: !!permanent }),
    preview: async (values) => note(`Versions to delete: ${(await request(values, true)).versions.join(", ")}`),
    run: (values) => request(values, false),
    done: "The schema was deleted.",
  });
}

/** @param {Schemas["SchemaDetail"]} detail */
function definition({ schema, type, references, properties }) {
  const text = h("pre", "", schema ? (indentedJson(schema) ?? schema) : type);
  return h(
    "div",
    "stack",
    text,
    references.map((it) =>
      note(`${it.name}: version ${it.version} of `, link(href(["schemas", it.subject]), it.subject)),
    ),
    Object.entries(properties).map(([name, value]) => note(`${name}=${value}`)),
    row(copyButton(text)),
  );
}

/** @param {Owner} owner @param {number} version */
function showVersion({ subject = "", topic }, version) {
  const load = () =>
    topic
      ? get("/topics/{topic}/schema/versions/{version}", { topic, version })
      : get("/subjects/{subject}/versions/{version}", { subject, version });
  const footer = h("footer", "", row(button("Close", () => dialog.close())));
  const dialog = openDialog(
    `Version ${version} of ${topic ?? subject}`,
    h("div", "stack", once(load, definition), footer),
  );
}

/** @param {Owner} owner @param {Schemas["SchemaSettings"]} settings */
function settingsTable(owner, { compatibility, mode }) {
  /** @type {{ name: "compatibility" | "mode", value: string, meaning: string }[]} */
  const settings = [
    { name: "compatibility", value: compatibility, meaning: "The compatibility that a new version must have." },
  ];
  if (mode) settings.push({ name: "mode", value: mode, meaning: "Which changes are accepted." });
  return table("Settings", settings, [
    { title: "Setting", kind: "wide", cell: (it) => [h("strong", "", it.name), note(it.meaning)] },
    { title: "Value", cell: (it) => h("code", "", it.value) },
    {
      title: "Actions",
      kind: "actions",
      cell: (it) => rowButton("Change", it.name, () => changeSetting(owner, it.name, it.value)),
    },
  ]);
}

/** @param {Owner} owner @param {Schemas["SchemaVersion"][]} versions */
function versionTable(owner, versions) {
  if (versions.length === 0) return empty("No versions", "A producer with a schema registers it by itself.");
  return table("Versions", [...versions].reverse(), [
    { title: "Version", cell: (it) => [plain(it.version), " ", it.deleted && badge("soft-deleted", "warn")] },
    { title: "Id", cell: (it) => plain(it.id) },
    { title: "Type", cell: (it) => it.type },
    { title: "Registered", cell: (it) => time(it.registered_ms) },
    {
      title: "Actions",
      kind: "actions",
      cell: ({ version }) => [
        rowButton("Show", `version ${version}`, () => showVersion(owner, version)),
        !owner.topic && rowButton("Delete", `version ${version}`, () => deleteVersions(owner, version)),
      ],
    },
  ]);
}

/** @param {Owner} owner @param {Schemas["SchemaHistory"]} history */
function historyCards(owner, history) {
  const remove = history.versions.length > 0 && button("Delete all", () => deleteVersions(owner), "danger");
  const add = button("Register schema", () => register(owner));
  const versions = card(owner.topic ? "Pulsar schema" : "Versions", versionTable(owner, history.versions), remove, add);
  return h("div", "stack", versions, card("Settings", settingsTable(owner, history)));
}

/** @param {string} topic */
export function topicSchema(topic) {
  const [key, value] = [`${topic}-key`, `${topic}-value`].map((subject) => link(href(["schemas", subject]), subject));
  return [
    row("Subjects for Kafka's serializers:", key, value),
    live(
      (signal) => get("/topics/{topic}/schema", { topic }, signal),
      (history) => historyCards({ topic }, history),
    ),
  ];
}

/** @param {string} subject */
export function subjectPage(subject) {
  return [
    heading(subject, "Subject"),
    live(
      (signal) => get("/subjects/{subject}", { subject }, signal),
      (history) => historyCards({ subject }, history),
    ),
  ];
}

export function schemasPage() {
  const content = list({
    label: "Schemas",
    load: (paging, signal) => get("/schemas", { search: query("search"), deleted: true, ...paging }, signal),
    columns: [
      {
        title: "Name",
        kind: "name",
        cell: ({ kind, name }) => link(href(kind === "topic" ? ["topics", name, "schema"] : ["schemas", name]), name),
      },
      { title: "Kind", cell: (it) => badge(it.kind === "topic" ? "Pulsar topic" : "subject") },
      { title: "Type", cell: (it) => it.latest.type },
      {
        title: "Versions",
        kind: "number",
        cell: (it) => (it.versions ? count(it.versions) : badge("soft-deleted", "warn")),
      },
      { title: "Last registered", cell: (it) => time(it.latest.registered_ms) },
    ],
    whenEmpty: ["No schemas", "A producer with a schema registers it by itself."],
  });
  const defaults = live(
    (signal) => get("/schemas/settings", {}, signal),
    (settings) => card("Defaults for subjects", settingsTable({}, settings)),
    { hidesRefusal: true },
  );
  const add = button("Register schema", () => register({}), "primary");
  return [
    heading("Schemas", "Subjects of the registry, and Pulsar's topics", add),
    listCard(content, searchBox("Search schemas")),
    defaults,
  ];
}
