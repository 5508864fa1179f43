// tour.js URL MARKUP PROGRAM SOURCE: uses every page of the console on the data of clients/python/console_data.py.
// Each step builds on the ones before it. The test kills a node when this prints "kill node 3".

import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { logIn, shows, until, visit, withPage } from "./browser.js";
import { audit, confirm, enter, press } from "./checks.js";

/** @import { Page } from "playwright-core" */

const [url, markup, program, source] = process.argv.slice(2);
const group = `group ${markup}`;
const groupPage = `#/readers/group/${encodeURIComponent(group)}`;
const transaction = `transaction ${markup}`;
const guest = `guest ${markup}`;
const GUEST_PASSWORD = "pässword:1";

/** Each page, and texts that it must show. */
const PAGES = {
  "#/topics": ["orders", "47.7 MiB"],
  "#/topics/orders": ["120", "Throughput", "Node "],
  "#/topics/orders/records?offset=117": ["3 records", "parcel 119."],
  "#/topics/orders/readers": ["Kafka groups", group, "lag 100", "Pulsar subscriptions", "shipping"],
  "#/topics/orders/producers": ["orders/0"],
  "#/topics/orders/storage": ["Disk: 0–119", "No object store"],
  "#/topics/orders/settings": ["max.message.bytes", "60000000"],
  "#/topics/orders/table": ["thetis.orders", "iceberg_scan(", "0\t120\t0"],
  "#/tables": ["orders", "running", "120"],
  "#/topics/absent": ["Not found"],
  "#/readers/subscription/shipping?topic=orders": [`consumer ${markup}`],
  "#/clients": [`client ${markup}`, "pulsar"],
  "#/clients/connections?search=planted": [`client ${markup}`],
  "#/transactions/producers": ["payments/0"],
  "#/cluster": ["Node 3", "in sync", "No partition is moving"],
  "#/cluster/space?node=1": ["Kept by", "journal"],
  "#/cluster/jobs": ["retention", "scrubbing"],
  "#/settings?node=3&search=admin.": ["flag --admin-authenticate"],
  "#/events?search=payments": ["audit"],
  "#/access": [guest],
  "#/access/acls": [`User:${guest}`, "orders"],
  "#/access/quotas": [markup, "1 MiB/s"],
  "#/readers?stuck_after_ms=1000": [group, "Stuck", "shipping"],
  [`${groupPage}?stuck_after_ms=1000`]: ["Stuck", "100 records"],
  "#/transactions?stuck_after_ms=1000": [transaction, "hanging", "payments/0"],
  "#/?stuck_after_ms=1000": [
    "3 of 3",
    `${group} is stuck`,
    `${transaction} has been open`,
    "47.7 MiB",
    "Load of the nodes",
  ],
};

/**
 * Opens a dialog, fills it in and confirms it.
 * @param {Page} page @param {string} button @param {Record<string, string>} values
 */
async function act(page, button, values = {}) {
  await press(page, button);
  await enter(page.getByRole("dialog"), values);
  await confirm(page, program);
}

/** @param {Page} page @param {string} text */
async function hasFocus(page, text) {
  await shows(page, [text], ":focus");
}

/** @param {Page} page */
async function login(page) {
  const response = await page.goto(`${url}#/access`);
  assert.match(response.headers()["content-security-policy"], /default-src 'none'.*require-trusted-types-for 'script'/);
  await logIn(page, "root", "wrong");
  await page.locator(".notice.bad").waitFor();
  await audit(page);
  await logIn(page, "root", "secret");
  await shows(page, ["No users"]);
}

/** @param {Page} page */
async function grantAccess(page) {
  await act(page, "Add user", { Name: guest, Password: GUEST_PASSWORD });
  await visit(page, "#/access/acls");
  await act(page, "Add ACL", { User: guest, Name: "orders" });
  await visit(page, "#/access/quotas");
  await act(page, "Set quota", {
    Users: "default",
    "Client ids": "named",
    "Client id": markup,
    "Produced bytes a second": "1048576",
  });
}

/** @param {Page} page */
async function everyPage(page) {
  for (const [hash, texts] of Object.entries(PAGES)) {
    await visit(page, hash);
    await shows(page, texts);
    await audit(page);
    console.log(hash);
  }
}

/** @param {Page} page */
async function keyboardAndLinks(page) {
  await page.getByLabel("Theme").selectOption("dark");
  await page.reload();
  await shows(page, ["Overview"]);
  assert.equal(await page.evaluate(() => getComputedStyle(document.body).colorScheme), "dark");
  for (const text of ["Skip to content", "Overview", "Topics"]) {
    await page.keyboard.press("Tab");
    await hasFocus(page, text);
  }
  await page.keyboard.press("Enter");
  await shows(page, ["Topics"], "h1:focus");
  await page.keyboard.type("/nothing");
  await shows(page, ["No matches", "nothing"]);
  assert(page.url().endsWith("#/topics?search=nothing"));
  await page.getByLabel("Theme").selectOption("system");

  await visit(page, "#/topics");
  await press(page, "On disk");
  await shows(page, ["large"], "tbody tr");
  await visit(page, "#/settings");
  await shows(page, ["data.dir"], "tbody strong");
  await press(page, "Next");
  await until("the second page", async () => (await page.innerText("tbody strong")) !== "data.dir");
  await hasFocus(page, "Next");
  await press(page, "Previous");
  await shows(page, ["data.dir"], "tbody strong");
}

/** @param {Page} page */
async function records(page) {
  await visit(page, "#/topics/orders/records?from=earliest");
  await shows(page, [`key ${markup}`, `value ${markup}`, "00 ff 10"]);
  await press(page, "0 in partition 0");
  await press(page, "Show where it is stored");
  await shows(page, [...["key", "value", "name", "header"].map((part) => `${part} ${markup}`), "journal"], "dialog");
  await page.keyboard.press("Escape");
  await page.locator('[aria-label="0 in partition 0"]:focus').waitFor();

  await visit(page, "#/topics/orders/records?offset=119&record=0-1");
  await shows(page, ['{\n  "id": 18446744073709551615,\n  "price": 1.10,\n  "note": "a, {b}"\n}'], "dialog");
  await audit(page);
  await visit(page, "#/readers/group/far-ahead");
  await shows(page, ["9007199254740993"]);

  await visit(page, "#/topics/large/records?record=0-0");
  await shows(page, ["Only the first 64 KiB of 47.7 MiB"], "dialog");
  assert((await page.content()).length < 100_000, "the page holds more than a preview");
  /** @type {import("playwright-core").Download[]} */
  const downloads = [];
  page.on("download", (download) => downloads.push(download));
  await press(page, "Download");
  await until("the download", async () => {
    if (await page.locator("dialog .notice.bad").count()) await press(page, "Download");
    return downloads.length > 0;
  });
  assert.equal(statSync(await downloads[0].path()).size, 50_000_000);
}

/** @param {Page} page */
async function search(page) {
  await visit(page, "#/topics/orders/records");
  await enter(page, { "Search for": "PARCEL", "Start at": "offset", Offset: "40" });
  await press(page, "Show");
  await shows(page, ["50 matches", "of 80 offsets"]);

  // The next request is held back, as if it took long.
  await page.route("**/search?*", () => {});
  const [held] = await Promise.all([page.waitForRequest("**/search?*"), press(page, "Load more")]);
  await Promise.all([page.waitForEvent("requestfailed", (request) => request === held), press(page, "Cancel")]);
  await shows(page, ["Cancelled", "50 matches"]);
  await page.unrouteAll();
  await press(page, "Continue");
  await shows(page, ["80 matches", "searched 80 of 80", "parcel 40.", "parcel 119."]);

  await visit(page, "#/topics/orders/records");
  await enter(page, { "Filter by fields": "price = 1.1" });
  await press(page, "Show");
  await shows(page, ["expected a field such as"]);
  await enter(page, { "Filter by fields": "value.price = 1.1 and value.id > 18446744073709551614" });
  await press(page, "Show");
  await shows(page, ["1 match", "18446744073709551615"]);
  await page.reload();
  await shows(page, ["1 match", "18446744073709551615"]);
}

/** @param {Page} page */
async function lifeOfATopic(page) {
  await visit(page, "#/topics");
  await press(page, "Create topic");
  await enter(page, { Name: "no spaces" });
  await press(page, "Create");
  await shows(page, ["thetis topic create 'no spaces'", "Nothing was changed."], "dialog");
  await audit(page);
  await enter(page, { Name: "fresh", Partitions: "1", "Settings, one on each line": "retention.ms=1h" });
  await confirm(page, program);
  await visit(page, "#/topics/fresh");
  await act(page, "Add partitions", { "Partitions in all": "2" });
  await shows(page, ["Node "], "tbody tr:nth-child(2)");
  const target = (await page.innerText("tbody tr:nth-child(2)")).includes("Node 1") ? "2" : "1";
  await act(page, "Move partition 1", { "To node": target });
  await shows(page, [`Node ${target}`], "tbody tr:nth-child(2)");

  await visit(page, "#/topics/fresh/settings");
  await shows(page, ["3600000"]);
  await act(page, "Change retention.ms", { Value: "2h" });
  await shows(page, ["7200000"]);

  await act(page, "Change thetis.undo.ms", { Value: "1d" });
  await shows(page, ["86400000"]);

  await visit(page, "#/topics/fresh/records");
  await press(page, "Live tail");
  await shows(page, ["Waiting for records"]);
  await act(page, "Append record", { Key: "-k", Value: markup, "Headers, one on each line": "a=b", Partition: "0" });
  await shows(page, ["Pause", markup]);

  await visit(page, "#/topics/fresh/storage");
  await shows(page, ["Disk: 0–"]);
  await act(page, "Trim", { Before: "end" });
  await shows(page, ["No records"], "tbody tr");
  await act(page, "Delete topic", { "Type the topic's name to confirm": "fresh" });
  await visit(page, "#/topics?search=fresh");
  await shows(page, ["No matches", "Deleted, and still kept"]);
  await act(page, "Restore fresh");
  await shows(page, ["only records"]);
}

/** @param {Page} page */
async function schemas(page) {
  const subject = `subject ${markup}`;
  await visit(page, "#/topics/payments/schema");
  await act(page, "Register schema", { Type: "STRING" });
  await visit(page, "#/schemas");
  await act(page, "Register schema", { Subject: subject, Definition: '"int"' });
  await shows(page, [subject, "Pulsar topic", "STRING", "READWRITE"]);
  await audit(page);

  await visit(page, `#/schemas/${encodeURIComponent(subject)}`);
  await act(page, "Change compatibility", { Value: "FULL" });
  await press(page, "Register schema");
  await enter(page, { Definition: '"long"' });
  await press(page, "Preview");
  await until("the verdict", async () => {
    if (await page.locator("dialog .notice.bad").count()) await press(page, "Preview");
    return (await page.innerText("dialog")).includes("It is incompatible.");
  });
  await press(page, "Cancel");
  await page.locator("dialog").waitFor({ state: "detached" });
  await act(page, "Delete version 1");
  await shows(page, ["soft-deleted"]);
  await audit(page);
  await press(page, "Show version 1");
  await shows(page, ['"int"'], "dialog");
}

/** @param {Page} page */
async function links(page) {
  await visit(page, "#/links");
  await act(page, "Create link", { Name: "move", "Brokers of the source": source });
  await shows(page, ["move", "copying", source]);
  await audit(page);
  await visit(page, "#/links/move");
  await act(page, "Pause");
  await act(page, "Resume");
  await act(page, "Verify");
  await act(page, "Promote", { "Topics, with commas between them": "first" });
  await act(page, "Fail over");
  await shows(page, ["finished", "promoted", "failed over"]);
  await audit(page);
  await act(page, "Rescue");
  await act(page, "Delete link");
  await visit(page, "#/links");
  await shows(page, ["No links"]);
}

/** @param {Page} page */
async function fewRights(page) {
  await visit(page, "#/");
  await press(page, "Log out");
  await logIn(page, guest, GUEST_PASSWORD);
  await shows(page, ["No problem in what you may see", "orders"]);
  assert.doesNotMatch(await page.innerText("main"), /payments|planted/);
  await visit(page, "#/cluster");
  await shows(page, ["You have no permission"]);
  await visit(page, "#/topics/orders/records");
  await shows(page, ["parcel 119."]);
  await press(page, "Append record");
  await press(page, "Append");
  await shows(page, ["Write", "Nothing was changed."], "dialog");

  await page.evaluate(() => {
    sessionStorage.setItem(sessionStorage.key(0), "thetis_2_expired");
    location.hash = "#/topics";
  });
  await shows(page, ["Your session has ended"]);
  await logIn(page, "root", "secret");
  await shows(page, ["payments"]);
}

/** @param {Page} page */
async function repairs(page) {
  await visit(page, groupPage);
  await press(page, "Reset position");
  await enter(page, { "Continue at": "offset", Offset: "77" });
  await until("the preview", async () => {
    if (await page.locator("dialog table").count()) return true;
    await page.evaluate(() => document.querySelector("dialog:not(:has(table)) footer button:nth-child(2)")?.click());
    return false;
  });
  await shows(page, ["orders/0\t20\t77"], "dialog");
  await confirm(page, program);
  await shows(page, ["43 records"]);
  await act(page, "Delete reader");
  await visit(page, groupPage);
  await shows(page, ["Not found"]);
  for (const [hash, button, result] of [
    ["#/transactions", `Abort ${transaction}`, "No open transactions"],
    ["#/access/quotas", `Delete the quota of default / ${markup}`, "No quotas"],
    ["#/access/acls", `Delete allow User:${guest} read on topic orders`, "No ACLs"],
    ["#/access", `Remove ${guest}`, "No users"],
    ["#/cluster", "Drain node 3", "draining"],
  ]) {
    await visit(page, hash);
    await act(page, button);
    await shows(page, [result]);
  }
}

/** @param {Page} page */
async function outages(page) {
  console.log("kill node 3");
  await visit(page, "#/");
  await shows(page, ["The cluster is degraded", "2 of 3", "node 3 did not respond"]);
  await page.context().setOffline(true);
  await shows(page, ["Not updated since", "Largest topics"]);
  await audit(page);
}

await withPage(async (page) => {
  const steps = [
    login,
    grantAccess,
    records,
    search,
    everyPage,
    keyboardAndLinks,
    lifeOfATopic,
    schemas,
    links,
    fewRights,
    repairs,
    outages,
  ];
  for (const step of steps) {
    console.log(`${step.name} at ${Math.round(process.uptime())} s`);
    await step(page);
  }
});
