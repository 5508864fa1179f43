// One reader: why it is stuck, its positions and members, and the dialogs that reset and delete it.

import { get, send } from "../api.js";
import { command, count, plain, plural } from "../format.js";
import { href, query } from "../route.js";
import { spanBar } from "../ui/chart.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { exactPlace, field, optionalNumber, partitionField, placeFields, placeWord } from "../ui/form.js";
import { live } from "../ui/live.js";
import { button, card, empty, figures, heading, link, note, notice, prose, topicLink } from "../ui/parts.js";
import { table } from "../ui/table.js";
import { KIND_LABELS, KINDS, stuckAfter } from "./readers.js";

/** @import { Schemas } from "../api.js" */
/** @typedef {{ kind: Schemas["ReaderKind"], name: string, topic?: string }} Name */

const POSITIONS_SHOWN_MAX = 200;

/** @param {Schemas["ReaderChanged"]} changed */
function changes({ partitions }) {
  return table("Preview", partitions, [
    { title: "Partition", kind: "name", cell: (it) => `${it.topic}/${it.partition}` },
    { title: "Offset now", kind: "number", cell: (it) => plain(it.from) },
    { title: "Afterwards", kind: "number", cell: (it) => plain(it.to) },
  ]);
}

/** @param {Name} reader */
function resetReader({ kind, name, topic }) {
  /** @param {import("../ui/form.js").Values} values */
  const reset = (values, dry_run = false) => {
    const to = exactPlace(values) ?? (values.place === "end" ? "latest" : "earliest");
    const params = { kind, name, topic: values.topic || topic, dry_run };
    return send("post", "/readers/{kind}/{name}/reset", params, { to, partition: optionalNumber(values.partition) });
  };
  action({
    title: `Reset ${name}`,
    verb: "Reset",
    isDestructive: true,
    content: [
      h("p", "", "Its consumers will read records again, or skip them."),
      placeFields("Continue at", {
        beginning: "The oldest record",
        end: "The end",
        offset: "An offset",
        time: "A time",
      }),
      !topic && field("Topic", "topic", { placeholder: "All that it reads" }),
      partitionField(),
    ],
    command: (values) =>
      command("reader reset", [name], {
        kind,
        topic: values.topic || topic,
        partition: values.partition,
        to: placeWord(values),
      }),
    preview: (values) => reset(values, true).then(changes),
    run: reset,
    done: "The reader was reset.",
  });
}

/** @param {Name} reader */
function deleteReader(reader) {
  action({
    title: `Delete ${reader.name}`,
    verb: "Delete",
    isDestructive: true,
    content: h("p", "", "Its positions are lost. Retention may then delete records that were kept only for it."),
    command: () => command("reader delete", [reader.name], { kind: reader.kind, topic: reader.topic }),
    preview: () => send("delete", "/readers/{kind}/{name}", { ...reader, dry_run: true }).then(changes),
    run: async () => {
      await send("delete", "/readers/{kind}/{name}", reader);
      location.hash = href(["readers"]);
    },
    done: "The reader was deleted.",
  });
}

/** @param {Schemas["ReaderPartition"]} position */
function progress({ start, offset, end }) {
  return start != null && end != null && spanBar([{ start, end: offset ?? start, tone: "accent" }], start, end);
}

/** @param {Schemas["ReaderPartition"]} position */
function nextRecord({ topic, partition, offset }) {
  return offset == null ? "none yet" : link(href(["topics", topic, "records"], { partition, offset }), plain(offset));
}

/** @param {Schemas["ReaderDetail"]} reader */
function details({ stuck, losing, state, mode, lag, partitions, consumers }) {
  const isCut = partitions.length > POSITIONS_SHOWN_MAX;
  const ordered = isCut ? partitions.toSorted((a, b) => (b.lag ?? 0) - (a.lag ?? 0)) : partitions;
  const title = isCut
    ? `The ${POSITIONS_SHOWN_MAX} of ${count(partitions.length)} positions with most lag`
    : "Positions";
  const positions = table("Positions", ordered.slice(0, POSITIONS_SHOWN_MAX), [
    { title: "Topic", kind: "name", cell: (it) => topicLink(it.topic) },
    { title: "Partition", kind: "number", cell: (it) => plain(it.partition) },
    { title: "Progress", kind: "name", cell: progress },
    { title: "Offset", kind: "number", cell: nextRecord },
    { title: "End", kind: "number", cell: (it) => plain(it.end) },
    { title: "Lag", kind: "number", cell: (it) => count(it.lag) },
    { title: "Member", kind: "name", cell: (it) => plain(it.member) },
  ]);
  const members = table("Members", consumers, [
    { title: "Member", kind: "name", cell: (it) => [it.id, note(it.instance)] },
    { title: "Client", kind: "name", cell: (it) => it.client },
    { title: "Host", cell: (it) => it.host },
    { title: "Partitions", kind: "number", cell: (it) => count(it.partitions) },
    { title: "Unacknowledged", kind: "number", cell: (it) => count(it.unacked) },
    { title: "Permits", kind: "number", cell: (it) => count(it.permits) },
  ]);
  return [
    h("div", "optional", stuck && notice("warn", h("strong", "", "Stuck: "), prose(stuck.message))),
    h("div", "optional", losing && notice("warn", h("strong", "", "Losing records: "), prose(losing.message))),
    figures({ State: state, Lag: plural(lag, "record"), Members: count(consumers.length), Mode: plain(mode) }),
    card(title, partitions.length > 0 ? positions : empty("No positions", "It has committed nothing yet.")),
    card("Members", consumers.length > 0 ? members : empty("No consumer is connected")),
  ];
}

/** @param {string} kindName @param {string} name */
export function readerPage(kindName, name) {
  const kind = KINDS.find((known) => known === kindName);
  if (!kind) return heading("No such kind of reader", link(href(["readers"]), "Show all readers"));
  const reader = { kind, name, topic: query("topic") };
  const subtitle = [KIND_LABELS[kind], reader.topic && [" of ", topicLink(reader.topic)]];
  const remove = button("Delete reader", () => deleteReader(reader), "danger");
  return [
    heading(
      name,
      subtitle,
      remove,
      button("Reset position", () => resetReader(reader)),
    ),
    live((signal) => get("/readers/{kind}/{name}", { ...reader, ...stuckAfter() }, signal), details),
  ];
}
