// Starts headless Chromium, and has the steps that all scripts share. The packages come from NODE_PATH.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { delimiter, join } from "node:path";

/** @import { Page } from "playwright-core" */

const require = createRequire(import.meta.url);

/** How long any step may take on a busy machine. */
const STEP_MAX_MS = 90_000;
const POLL_MS = 50;
const FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"];

/** @returns {string} */
function chromiumPath() {
  const candidates = (process.env.PATH ?? "").split(delimiter).map((directory) => join(directory, "chromium"));
  const path = process.env.THETIS_E2E_CHROMIUM ?? candidates.find(existsSync);
  assert(path, "chromium is missing: run `cargo xtask install`, or name it in THETIS_E2E_CHROMIUM");
  return path;
}

/**
 * Runs `steps` in a new browser. Fails if a script of the page failed or broke the content security policy.
 * @param {(page: Page) => Promise<void>} steps
 */
export async function withPage(steps) {
  const browser = await require("playwright-core").chromium.launch({ executablePath: chromiumPath(), args: FLAGS });
  const page = await browser.newPage({ viewport: { width: 1360, height: 900 }, reducedMotion: "reduce" });
  page.setDefaultTimeout(STEP_MAX_MS);
  /** @type {string[]} */
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack ?? error.message));
  page.on("console", (message) => {
    // Chromium logs each violation of the policy as an error, but also each response such as 401.
    const isResponse = message.text().startsWith("Failed to load resource");
    if (message.type() === "error" && !isResponse) errors.push(message.text());
  });
  try {
    await steps(page);
    assert.deepEqual(errors, []);
  } catch (error) {
    console.error(`${page.url()} shows:\n${await page.innerText("body")}\nits errors: ${errors.join("\n")}`);
    throw error;
  } finally {
    await browser.close();
  }
}

/** @param {Page} page @param {string} user @param {string} password */
export async function logIn(page, user, password) {
  await page.getByLabel("User", { exact: true }).fill(user);
  await page.getByLabel("Password", { exact: true }).fill(password);
  await page.keyboard.press("Enter");
}

/**
 * Waits until `check` holds.
 * @param {string} what @param {() => Promise<boolean>} check
 */
export async function until(what, check) {
  const deadline = Date.now() + STEP_MAX_MS;
  while (!(await check())) {
    assert(Date.now() < deadline, `timed out waiting for ${what}`);
    await new Promise((resolve) => setTimeout(resolve, POLL_MS));
  }
}

/**
 * Waits until the element that `selector` names shows all texts at once.
 * @param {Page} page @param {string[]} texts
 */
export async function shows(page, texts, selector = "main") {
  await until(`${JSON.stringify(texts)} in ${selector}`, async () => {
    const shown = await page.innerText(selector);
    return texts.every((text) => shown.includes(text));
  });
}

/**
 * Follows a link to a page of the console, and waits until the page has loaded.
 * @param {Page} page @param {string} hash
 */
export async function visit(page, hash) {
  await page.getByRole("navigation", { name: "Sections" }).waitFor();
  await page.evaluate(async (target) => {
    // So that the event also comes if the page is the current one.
    history.replaceState(null, "", "#leaving");
    location.hash = target;
    await new Promise((resolve) => addEventListener("hashchange", resolve, { once: true }));
  }, hash);
  await until(`${hash} to load`, async () => (await page.locator(".loading").count()) === 0);
}
