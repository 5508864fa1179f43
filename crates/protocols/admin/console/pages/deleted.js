// The deleted topics and records that can still be restored.

import { get, send } from "../api.js";
import { bytes, command, count, plural, time } from "../format.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { checkField } from "../ui/form.js";
import { live } from "../ui/live.js";
import { badge, card, rowButton } from "../ui/parts.js";
import { table } from "../ui/table.js";

/** @param {import("../api.js").Schemas["Deleted"]} deleted */
function restore({ topic, id, records, deleted_ms }) {
  const isTopic = deleted_ms != null;
  action({
    title: `Restore ${isTopic ? topic : `the records of ${topic}`}`,
    verb: "Restore",
    content: [
      h("p", "", `This brings back ${plural(records, "record")}.`),
      isTopic && checkField("Replace a new topic of this name", "replace"),
      isTopic && checkField("Accept that the ACLs of the name allow more now", "accept"),
    ],
    command: ({ replace, accept }) =>
      command("topic restore", [topic], { id, replace: Boolean(replace), "accept-acls": Boolean(accept) }),
    run: ({ replace, accept }) =>
      send(
        "post",
        "/deleted/{topic}/restore",
        { topic },
        { id, replace: Boolean(replace), accept_acls: Boolean(accept) },
      ),
    done: "It was restored.",
  });
}

/** Shows nothing while nothing is kept, or to a user who may not describe the cluster. */
export function deletedTopics() {
  return live(
    (signal) => get("/deleted", {}, signal),
    ({ items }) =>
      items.length > 0 &&
      card(
        "Deleted, and still kept",
        table("Deleted topics", items, [
          { title: "Topic", kind: "name", cell: (it) => it.topic },
          { title: "Deleted", cell: (it) => (it.deleted_ms == null ? badge("only records") : time(it.deleted_ms)) },
          { title: "Records", kind: "number", cell: (it) => count(it.records) },
          { title: "Size", kind: "number", cell: (it) => bytes(it.bytes) },
          { title: "Kept until", cell: (it) => time(it.until_ms) },
          { title: "Actions", kind: "actions", cell: (it) => rowButton("Restore", it.topic, () => restore(it)) },
        ]),
      ),
    { hidesRefusal: true },
  );
}
