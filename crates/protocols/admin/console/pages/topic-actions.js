// The dialogs that change a topic.

import { get, send } from "../api.js";
import { ApiError } from "../error.js";
import { bytes, command, count, plain, plural, quote, time } from "../format.js";
import { href } from "../route.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import {
  checkField,
  exactPlace,
  field,
  lines,
  numberField,
  optionalNumber,
  pairs,
  partitionField,
  placeFields,
  placeWord,
  textField,
} from "../ui/form.js";
import { once } from "../ui/live.js";
import { note, notice, prose } from "../ui/parts.js";
import { table } from "../ui/table.js";

/** @import { Schemas } from "../api.js" */
/** @import { Values } from "../ui/form.js" */

const DELETING_SETTINGS = ["retention.ms", "retention.bytes", "cleanup.policy"];

export function createTopic() {
  action({
    title: "Create a topic",
    verb: "Create",
    content: [
      field("Name", "name", { required: true }),
      numberField("Partitions", "partitions", { min: "1", placeholder: "The node's default" }),
      textField("Settings, one on each line", "settings", { placeholder: "retention.ms=7d" }),
    ],
    command: ({ name, partitions, settings }) =>
      command("topic create", [name || "NAME"], { partitions, set: lines(settings) }),
    run: async ({ name, partitions, settings }) => {
      const topic = { name, partitions: optionalNumber(partitions), settings: Object.fromEntries(pairs(settings)) };
      await send("post", "/topics", {}, topic);
      location.hash = href(["topics", name]);
    },
    done: "The topic was created.",
  });
}

/** @param {string} topic */
export function deleteTopic(topic) {
  const loss = once(
    () => send("delete", "/topics/{topic}", { topic, dry_run: true }),
    ({ size, unavailable_partitions, restorable_until_ms: until }) => {
      const amount = `${unavailable_partitions > 0 ? "at least " : ""}${plural(size.records, "record")}`;
      const undo = until == null ? "It cannot be undone." : `It can be restored until ${time(until)}.`;
      return notice("warn", `This deletes ${amount} (${bytes(size.bytes)}). ${undo}`);
    },
  );
  action({
    title: `Delete ${topic}`,
    verb: "Delete",
    isDestructive: true,
    content: [loss, field("Type the topic's name to confirm", "name", { required: true })],
    command: () => command("topic delete", [topic]),
    run: async ({ name }) => {
      if (name !== topic) throw new ApiError(`Type "${topic}", not "${name}".`, 0, "not_done");
      await send("delete", "/topics/{topic}", { topic });
      location.hash = href(["topics"]);
    },
    done: "The topic was deleted.",
  });
}

/** @param {string} topic @param {Schemas["TopicSetting"]} setting */
export function editSetting(topic, setting) {
  const { key } = setting;
  action({
    title: `Change ${key} of ${topic}`,
    verb: "Save",
    content: [
      h("p", "", prose(setting.description)),
      DELETING_SETTINGS.includes(key) && notice("warn", "A new value can delete stored records at once."),
      field("Value", "value", { value: setting.value }),
      setting.origin === "topic" && checkField(`Use the default instead: ${plain(setting.default)}`, "unset"),
    ],
    command: ({ value, unset }) => command("topic alter", [topic], unset ? { unset: key } : { set: `${key}=${value}` }),
    run: ({ value, unset }) =>
      send("patch", "/topics/{topic}", { topic }, { settings: { [key]: unset ? null : value } }),
    done: "The setting was saved.",
  });
}

/** @param {string} topic */
export function addPartitions(topic) {
  action({
    title: `Add partitions to ${topic}`,
    verb: "Add",
    content: [
      h("p", "", "Records with a key may go to another partition afterwards. Partitions cannot be removed."),
      numberField("Partitions in all", "partitions", { min: "1", required: true }),
    ],
    command: ({ partitions }) => command("topic alter", [topic], { partitions: partitions || "COUNT" }),
    run: ({ partitions }) => send("post", "/topics/{topic}/partitions", { topic }, { partitions: Number(partitions) }),
    done: "The partitions were added.",
  });
}

/** @param {string} topic */
export function trimTopic(topic) {
  /** @param {Values} values */
  const trim = (values, dry_run = false) =>
    send(
      "post",
      "/topics/{topic}/trim",
      { topic, dry_run },
      { before: exactPlace(values) ?? "end", partition: optionalNumber(values.partition) },
    );
  action({
    title: `Delete the oldest records of ${topic}`,
    verb: "Trim",
    isDestructive: true,
    content: [
      placeFields("Before", { offset: "An offset", time: "A time", end: "The end: all records" }),
      partitionField(),
    ],
    command: (values) => command("topic trim", [topic], { before: placeWord(values), partition: values.partition }),
    preview: async (values) =>
      table("Preview", (await trim(values, true)).partitions, [
        { title: "Partition", cell: (it) => plain(it.partition) },
        { title: "Records to delete", kind: "number", cell: (it) => count(it.records) },
        { title: "New start", kind: "number", cell: (it) => plain(it.start) },
      ]),
    run: trim,
    done: "The records were deleted.",
  });
}

/** @param {string} topic @param {number} partition */
export function movePartition(topic, partition) {
  const nodes = once(
    () => get("/cluster/balance", {}),
    (balance) => note(balance.nodes.map((it) => `Node ${it.node} leads ${plural(it.partitions, "partition")}. `)),
  );
  action({
    title: `Move ${topic}/${partition}`,
    verb: "Move",
    content: [
      numberField("To node", "node", { required: true }),
      nodes,
      checkField("Copy its old records there, too", "drain"),
    ],
    command: ({ node, drain }) =>
      command("cluster move", [`${topic}/${partition}`], { to: node || "NODE", drain: Boolean(drain) }),
    run: async ({ node, drain }) => {
      const moved = await send(
        "post",
        "/cluster/moves",
        {},
        { topic, partition, node: Number(node), drain: Boolean(drain) },
      );
      return moved.pending > 0 && "The move has begun. The page Cluster shows it until it is done.";
    },
    done: "The partition has moved.",
  });
}

/** @param {string} topic */
export function appendRecord(topic) {
  action({
    title: `Append a record to ${topic}`,
    verb: "Append",
    content: [
      field("Key", "key", { placeholder: "None" }),
      textField("Value", "value", { rows: 6 }),
      checkField("Encode this JSON with the topic's schema", "encode"),
      textField("Headers, one on each line", "headers", { rows: 2, placeholder: "name=value" }),
      partitionField("Chosen by the key"),
    ],
    command: ({ key, value, headers, partition, encode }) => {
      const flags = { whole: true, key, header: lines(headers), partition, encode: Boolean(encode) };
      const produce = command("produce", [topic], flags);
      return `printf %s ${quote(value)} | ${produce}`;
    },
    run: async (values) => {
      const record = {
        key: values.key || null,
        value: values.value,
        headers: pairs(values.headers).map(([name, value]) => ({ name, value })),
        partition: optionalNumber(values.partition),
      };
      const body = { records: [record], encode: values.encode ? { key: false } : null };
      const { records } = await send("post", "/topics/{topic}/records", { topic }, body);
      return `The record is in partition ${records[0].partition} at offset ${records[0].offset}.`;
    },
  });
}
