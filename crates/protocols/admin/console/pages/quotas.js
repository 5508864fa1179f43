// Quotas of users and client ids. In both, null means that it does not matter, and an empty name is the default.

import { get, send } from "../api.js";
import { byteRate, command, NONE } from "../format.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { choiceField, field, numberField, optionalNumber, withFields } from "../ui/form.js";
import { badge, button, card, rowButton } from "../ui/parts.js";
import { list } from "../ui/table.js";

/** @typedef {Partial<import("../api.js").Schemas["Quota"]>} Quota */

const SCOPES = { any: "Any", named: "One by name", default: "Each without a quota of its own" };

/** @param {string | null | undefined} name */
function scopeOf(name) {
  if (name == null) return "any";
  return name === "" ? "default" : "named";
}

/** @param {string} label @param {string} name @param {string | null | undefined} value */
function scopeFields(label, name, value) {
  return withFields(choiceField(`${label}s`, `${name}_scope`, SCOPES, scopeOf(value)), {
    named: field(label, name, { required: true, value: value ?? "" }),
    default: h("input", { type: "hidden", name }),
  });
}

/** @param {Quota} quota */
function entityFlags({ user, client_id }) {
  return { user, "default-user": user === "", "client-id": client_id, "default-client-id": client_id === "" };
}

/** @param {Quota} quota what the fields begin with */
export function setQuota(quota = {}) {
  /** @param {number | null | undefined} value */
  const limit = (value) => ({ value: String(value ?? ""), step: "any", placeholder: "Unchanged" });
  action({
    title: "Set a quota",
    verb: "Save",
    content: [
      scopeFields("User", "user", quota.user),
      scopeFields("Client id", "client_id", quota.client_id),
      numberField("Produced bytes a second", "produce", limit(quota.producer_byte_rate)),
      numberField("Consumed bytes a second", "consume", limit(quota.consumer_byte_rate)),
      numberField("Percent of a thread for requests", "percent", limit(quota.request_percentage)),
    ],
    command: ({ user, client_id, produce, consume, percent }) =>
      command("quota set", [], {
        ...entityFlags({ user, client_id }),
        "produce-rate": produce,
        "consume-rate": consume,
        "request-percentage": percent,
      }),
    run: ({ user, client_id, produce, consume, percent }) => {
      const limits = {
        producer_byte_rate: optionalNumber(produce),
        consumer_byte_rate: optionalNumber(consume),
        request_percentage: optionalNumber(percent),
      };
      return send("put", "/quotas", {}, { user, client_id, ...limits });
    },
    done: "The quota was saved.",
  });
}

/** @param {Quota} quota */
function describe({ user, client_id }) {
  return `the quota of ${user || scopeOf(user)} / ${client_id || scopeOf(client_id)}`;
}

/** @param {Quota} quota */
function deleteQuota(quota) {
  action({
    title: `Delete ${describe(quota)}`,
    verb: "Delete",
    isDestructive: true,
    content: h("p", "", "Its clients fall under a more general quota, if there is one."),
    command: () => command("quota delete", [], entityFlags(quota)),
    run: () => send("delete", "/quotas", { user: quota.user ?? undefined, client_id: quota.client_id ?? undefined }),
    done: "The quota was deleted.",
  });
}

export function quotas() {
  const content = list({
    label: "Quotas",
    load: (paging, signal) => get("/quotas", paging, signal),
    columns: [
      { title: "User", kind: "name", cell: (it) => it.user || badge(scopeOf(it.user)) },
      { title: "Client id", kind: "name", cell: (it) => it.client_id || badge(scopeOf(it.client_id)) },
      { title: "Produce", kind: "number", cell: (it) => byteRate(it.producer_byte_rate) },
      { title: "Consume", kind: "number", cell: (it) => byteRate(it.consumer_byte_rate) },
      {
        title: "Request time",
        kind: "number",
        cell: (it) => (it.request_percentage ? `${it.request_percentage} %` : NONE),
      },
      {
        title: "Actions",
        kind: "actions",
        cell: (it) => [
          rowButton("Change", describe(it), () => setQuota(it)),
          rowButton("Delete", describe(it), () => deleteQuota(it)),
        ],
      },
    ],
    whenEmpty: ["No quotas", "A quota slows down a user or a client id that exceeds it."],
  });
  return card("Limits on each node", content, button("Set quota", setQuota, "primary"));
}
