// The dialogs that create, compare, switch and delete links.

import { send } from "../api.js";
import { ApiError } from "../error.js";
import { command, count } from "../format.js";
import { action } from "../ui/dialog.js";
import { h } from "../ui/dom.js";
import { checkField, choiceField, field, numberField, optionalNumber, textField, withFields } from "../ui/form.js";
import { notice, prose } from "../ui/parts.js";

/** @import { Values } from "../ui/form.js" */
/** @typedef {import("../api.js").Schemas["LinkComparison"]} Comparison */

/** @param {string} text names with commas between them */
function names(text) {
  const all = text.split(",").flatMap((it) => it.trim() || []);
  return all.length > 0 ? all : undefined;
}

function topicsField() {
  return field("Topics, with commas between them", "topics", { placeholder: "All" });
}

/** @param {string} user the label @param {string} password the label */
function secretFields(user, password) {
  const hidden = field(password, "password", { required: true, type: "password", autocomplete: "new-password" });
  return h("div", "contents", field(user, "user", { required: true }), hidden);
}

const MECHANISMS = {
  "": "None",
  scram: "SCRAM",
  plain: "PLAIN",
  oauthbearer: "OAuth",
  "aws-msk-iam": "IAM of Amazon MSK",
};

function loginFields() {
  const login = secretFields("User", "Password");
  const oauthbearer = h(
    "div",
    "contents",
    field("Token endpoint", "token_url", { required: true, placeholder: "https://login.example/token" }),
    secretFields("Client id", "Client secret"),
    field("Scope", "scope", { placeholder: "None" }),
    field("SASL extensions, as NAME=VALUE with commas between them", "extensions", { placeholder: "None" }),
  );
  return withFields(choiceField("Login at the source", "mechanism", MECHANISMS), {
    scram: login,
    plain: login,
    oauthbearer,
  });
}

function tlsFields() {
  const choice = choiceField("TLS", "tls", {
    "": "None",
    system: "Trust the system's authorities",
    FILE: "Trust these certificates",
  });
  return withFields(choice, { FILE: textField("Certificates, in PEM", "authorities", { required: true }) });
}

/** @param {Values} values @param {boolean} dry_run */
function plan(values, dry_run) {
  const { name, source, topics, mechanism, user, password, tls, authorities, registry, rate } = values;
  const { token_url, scope, extensions } = values;
  return send(
    "post",
    "/links",
    {},
    {
      name,
      dry_run,
      source: names(source),
      topics: names(topics),
      mechanism: /** @type {keyof typeof MECHANISMS} */ (mechanism) || undefined,
      oauth: token_url ? { token_url, scope, extensions: names(extensions) } : undefined,
      user,
      password,
      tls_authorities: authorities || tls,
      registry_url: registry,
      bytes_per_second: optionalNumber(rate),
    },
  );
}

export function createLink() {
  action({
    title: "Create a link",
    verb: "Create",
    content: [
      field("Name", "name", { required: true }),
      field("Brokers of the source", "source", { required: true, placeholder: "kafka.example:9092" }),
      topicsField(),
      loginFields(),
      tlsFields(),
      field("Schema registry of the source", "registry", { placeholder: "None" }),
      numberField("Bytes a second", "rate", { placeholder: "No limit" }),
    ],
    command: ({ name, source, topics, mechanism, tls, registry, rate }) =>
      command("link create", [name || "NAME"], {
        source,
        topics,
        "source-login": mechanism !== "aws-msk-iam" && mechanism && "FILE",
        "source-mechanism": mechanism !== "scram" && mechanism,
        "source-tls-ca": tls,
        registry,
        rate,
      }),
    preview: async (values) => {
      const { topics, groups, acls, schemas, problems, notes } = await plan(values, true);
      const copied = `Topics: ${topics.length}. Groups: ${groups}. ACLs: ${acls}. Schemas: ${schemas}.`;
      return [
        problems.length > 0 ? problems.map((it) => notice("bad", prose(it))) : notice("good", copied),
        notes.map((it) => notice("warn", prose(it))),
      ];
    },
    run: (values) => plan(values, false),
    done: "The link was created.",
  });
}

/** @param {string} link */
export function pause(link) {
  action({
    title: `Pause ${link}`,
    verb: "Pause",
    content: h("p", "", "The source's retention continues, and may delete records before they are copied."),
    command: () => command("link pause", [link]),
    run: () => send("post", "/links/{link}/pause", { link }),
    done: "The link was paused.",
  });
}

/** @param {string} link */
export function resume(link) {
  action({
    title: `Resume ${link}`,
    verb: "Resume",
    content: checkField("Give up the records that the source deleted before they were copied", "skip"),
    command: ({ skip }) => command("link resume", [link], { "skip-trimmed": Boolean(skip) }),
    run: ({ skip }) => send("post", "/links/{link}/resume", { link, skip_trimmed: Boolean(skip) }),
    done: "The link was resumed.",
  });
}

/** @param {string} link */
export function verify(link) {
  async function run() {
    /** @type {Comparison[]} */
    let left = [];
    let equal = 0;
    do {
      const { partitions = [] } = await send("post", "/links/{link}/verify", { link }, { partitions: left });
      const other = partitions.find((it) => it.difference);
      const place = other?.topic ? `${other.topic}/${other.partition}: ` : "";
      if (other) throw new ApiError(`${place}${other.difference}.`, 0, "not_done");
      equal += partitions.reduce((sum, it) => sum + (it.is_done ? Number(it.equal) : 0), 0);
      left = partitions.filter((it) => !it.is_done);
    } while (left.length > 0);
    return `Both sides are equal. Records compared: ${count(equal)}.`;
  }
  action({
    title: `Verify ${link}`,
    verb: "Compare",
    content: h(
      "p",
      "",
      "This reads all copied records here and at the source, which can take as long as the copy did.",
    ),
    command: () => command("link verify", [link]),
    run,
  });
}

/** @param {string} link */
export function promote(link) {
  /** @param {Values} values @param {boolean} dry_run */
  const ask = ({ topics }, dry_run) =>
    send("post", "/links/{link}/promote", { link }, { topics: names(topics), dry_run });
  action({
    title: `Promote ${link}`,
    verb: "Promote",
    content: [
      h("p", "", "Stop the producers at the source first. The topics open for writing only if nothing can be lost."),
      topicsField(),
    ],
    command: ({ topics }) => command("link promote", [link], { topics }),
    preview: (values) => ask(values, true).then(() => notice("good", "Nothing would be lost.")),
    run: (values) => ask(values, false),
    done: "The topics accept writes now.",
  });
}

/** @param {string} link */
export function failOver(link) {
  action({
    title: `Fail over ${link}`,
    verb: "Fail over",
    isDestructive: true,
    content: [
      h("p", "", "The topics open for writing as they are. Records that were not copied yet stay at the source."),
      topicsField(),
    ],
    command: ({ topics }) => command("link failover", [link], { topics }),
    run: ({ topics }) => send("post", "/links/{link}/failover", { link }, { topics: names(topics) }),
    done: "The topics accept writes now.",
  });
}

/** @param {string} link */
export function rescue(link) {
  action({
    title: `Rescue the records of ${link}`,
    verb: "Rescue",
    content: h("p", "", "Records that the source has beyond the switch of a topic are copied into NAME.rescued."),
    command: () => command("link rescue", [link]),
    run: () => send("post", "/links/{link}/rescue", { link }),
    done: "The source was checked for records to rescue.",
  });
}

/** @param {string} link */
export function deleteLink(link) {
  action({
    title: `Delete ${link}`,
    verb: "Delete",
    isDestructive: true,
    content: [
      h("p", "", "Its topics stay. Records that reach the source later cannot be rescued."),
      checkField("Give up the records that only the source has", "force"),
    ],
    command: ({ force }) => command("link delete", [link], { force: Boolean(force) }),
    run: ({ force }) => send("delete", "/links/{link}", { link, force: Boolean(force) }),
    done: "The link was deleted.",
  });
}
