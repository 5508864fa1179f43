// The dialogs that change the cluster or a node.

import { get, send } from "../api.js";
import { bytes, command, count, plain, plural } from "../format.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { once } from "../ui/live.js";
import { note, rowButton } from "../ui/parts.js";
import { table } from "../ui/table.js";
import { partitionLink } from "./transactions.js";

/** @import { Schemas } from "../api.js" */

const MOVES_SHOWN_MAX = 100;

const NODE_ACTIONS = {
  drain: {
    verb: "Drain",
    effect: "It hands its shards to other nodes, so that it can be stopped without a pause.",
    done: "is draining",
  },
  resume: { verb: "Resume", effect: "It leads shards and takes partitions again.", done: "serves again" },
  decommission: {
    verb: "Decommission",
    effect: "The other nodes take its partitions, replicas and vote, so that it can leave permanently.",
    done: "is being decommissioned",
  },
  remove: {
    verb: "Remove",
    effect: "Only for a node that is permanently lost. It loses its vote, and its replicas are rebuilt elsewhere.",
    done: "was removed",
  },
};

/** @param {keyof typeof NODE_ACTIONS} name @param {number} node */
function changeNode(name, node) {
  const { verb, effect, done } = NODE_ACTIONS[name];
  action({
    title: `${verb} node ${node}`,
    verb,
    isDestructive: name !== "resume",
    content: h("p", "", effect),
    command: () => command(`cluster ${name}`, [node]),
    run: () =>
      name === "remove" ? send("delete", "/nodes/{node}", { node }) : send("post", `/nodes/{node}/${name}`, { node }),
    done: `Node ${node} ${done}.`,
  });
}

/** @param {Schemas["ClusterNode"]} member */
export function nodeButtons({ node, away, draining, decommissioned }) {
  /** @type {(keyof typeof NODE_ACTIONS)[]} */
  const names = [draining || decommissioned ? "resume" : "drain", away || decommissioned ? "remove" : "decommission"];
  return names.map((name) => rowButton(NODE_ACTIONS[name].verb, `node ${node}`, () => changeNode(name, node)));
}

/** @param {Schemas["PartitionMove"][]} moves @param {number} total */
export function movesTable(moves, total) {
  const shown = moves.slice(0, MOVES_SHOWN_MAX);
  return [
    table("Moves", shown, [
      { title: "Partition", kind: "name", cell: partitionLink },
      { title: "Node", cell: (it) => [`${plain(it.from)} → ${plain(it.to)}`, it.drain && note("with its records")] },
      { title: "Reason", kind: "name", cell: (it) => plain(it.reason) },
    ]),
    total > shown.length && h("footer", "", `${shown.length} of ${count(total)}`),
  ];
}

export function rebalance() {
  const plan = once(
    () => get("/cluster/plan", {}),
    ({ moves, moves_planned, replicas }) => [
      h("p", "", `The plan moves ${plural(moves_planned, "partition")} and ${plural(replicas.length, "replica")}.`),
      moves_planned > 0 && movesTable(moves, moves_planned),
      replicas.map((it) => note(`Shard ${it.shard}, from node ${it.from} to ${it.to}: ${it.reason}`)),
    ],
  );
  action({
    title: "Rebalance the cluster",
    verb: "Rebalance",
    content: plan,
    command: () => command("cluster balance"),
    run: () => send("post", "/cluster/rebalance", {}),
    done: "The rebalance has begun.",
  });
}

export function upgrade() {
  action({
    title: "Finish the upgrade",
    verb: "Upgrade",
    isDestructive: true,
    content: h("p", "", "The nodes begin to use what is new in this release. Older releases cannot join afterwards."),
    command: () => command("cluster upgrade"),
    run: () => send("post", "/cluster/upgrade", {}),
    done: "The cluster was upgraded.",
  });
}

/** @param {number | undefined} node */
export function reclaim(node) {
  action({
    title: `Reclaim space on ${node === undefined ? "this node" : `node ${node}`}`,
    verb: "Reclaim",
    content: h("p", "", "Applies retention now, and deletes the files and objects that nothing needs."),
    command: () => command("gc", [], { admin: node !== undefined && `ADDRESS_OF_NODE_${node}` }),
    run: async () => {
      const reclaimed = await send("post", "/space/reclaim", { node });
      const skipped = reclaimed.skipped ? ` Some work was skipped: ${reclaimed.skipped}` : "";
      return `Reclaimed ${bytes(reclaimed.bytes)} in ${plural(reclaimed.files, "file")}.${skipped}`;
    },
  });
}
