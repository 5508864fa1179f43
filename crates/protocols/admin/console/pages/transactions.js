// Transactions that have not ended, with the readers that they hold up, and producers.

import { get, send } from "../api.js";
import { command, count, duration, plain, time } from "../format.js";
import { href } from "../route.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { badge, card, heading, link, note, rowButton, some, tabs } from "../ui/parts.js";
import { list } from "../ui/table.js";
import { readerLink, stuckAfter } from "./readers.js";

/** @param {import("../api.js").Schemas["TransactionSummary"]} transaction */
function abort({ protocol, id }) {
  action({
    title: `Abort ${id}`,
    verb: "Abort",
    isDestructive: true,
    content: h(
      "p",
      "",
      "Its records are discarded, its producer cannot commit it, and readers that wait for it continue.",
    ),
    command: () => command("transaction abort", [id], { protocol }),
    run: () => send("post", "/transactions/{protocol}/{id}/abort", { protocol, id }),
    done: "The transaction was aborted.",
  });
}

/** @param {{ topic: string, partition: number }} place */
export function partitionLink({ topic, partition }) {
  return link(href(["topics", topic]), `${topic}/${partition}`);
}

function transactionList() {
  return list({
    label: "Transactions",
    load: (paging, signal) => get("/transactions", { ...paging, ...stuckAfter() }, signal),
    columns: [
      {
        title: "Transaction",
        kind: "name",
        cell: (it) => [h("strong", "", it.id), note(it.protocol, it.owner && ` · ${it.owner}`)],
      },
      { title: "State", cell: (it) => [badge(it.state), " ", it.hanging && badge("hanging", "warn")] },
      { title: "Age", kind: "number", cell: (it) => duration(it.age_ms) },
      { title: "Timeout", kind: "number", cell: (it) => duration(it.timeout_ms) },
      { title: "Partitions", kind: "name", cell: (it) => some(it.partitions, partitionLink) },
      { title: "Held records", kind: "number", cell: (it) => count(it.held_records) },
      {
        title: "Waiting readers",
        kind: "name",
        cell: (it) => some(it.held_readers, readerLink, it.held_readers_omitted),
      },
      { title: "Actions", kind: "actions", cell: (it) => rowButton("Abort", it.id, () => abort(it)) },
    ],
    whenEmpty: ["No open transactions", "Those that you may describe are listed until they end."],
  });
}

/** @param {string} [topic] */
export function producerList(topic) {
  return list({
    label: "Producers",
    load: (paging, signal) => get("/producers", { ...paging, topic }, signal),
    columns: [
      { title: "Producer", kind: "name", cell: (it) => [it.id, note(it.host)] },
      { title: "Protocol", cell: (it) => it.protocol },
      { title: "Partition", kind: "name", cell: partitionLink },
      { title: "Epoch", kind: "number", cell: (it) => plain(it.epoch) },
      { title: "Sequence", kind: "number", cell: (it) => plain(it.last_sequence) },
      { title: "Transaction from", kind: "number", cell: (it) => plain(it.transaction_offset) },
      { title: "Last write", cell: (it) => time(it.last_write_ms) },
      { title: "Connected", cell: (it) => time(it.connected_ms) },
    ],
    whenEmpty: ["No producers", "Idempotent Kafka producers and connected Pulsar producers appear here."],
  });
}

/** @param {string} [tab] */
export function transactionsPage(tab) {
  return [
    heading("Transactions", "An open transaction holds up every reader of committed records in its partitions."),
    tabs(["transactions"], tab, {
      Transactions: () => card("Oldest first", transactionList()),
      Producers: () => card("Producers", producerList()),
    }),
  ];
}
