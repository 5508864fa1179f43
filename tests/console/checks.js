// Checks that hold for every page and every dialog.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { until } from "./browser.js";

/** @import { Locator, Page } from "playwright-core" */

const axe = createRequire(import.meta.url)("axe-core");

const PHONE = { width: 360, height: 740 };

/** @param {Page} page @param {string[]} [runOnly] the rules; all by default */
async function checkAccessibility(page, runOnly) {
  if (await page.evaluate(() => !window.axe)) await page.evaluate(axe.source);
  const find = () =>
    page.evaluate(
      async (options) => {
        const { violations } = await window.axe.run(document.querySelector("dialog") ?? document, options);
        const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
        return serious.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
      },
      { runOnly, resultTypes: ["violations"], preload: false },
    );
  // A refresh during the check can make it judge an element that is gone. A real fault is found again.
  if ((await find()).length > 0) assert.deepEqual(await find(), []);
}

/**
 * Checks what is shown now: light on a desktop, and dark on a phone.
 * @param {Page} page
 */
export async function audit(page) {
  assert.equal(await page.locator("#planted").count(), 0, "markup became an element");
  assert.doesNotMatch(await page.innerText("body"), /\bundefined\b|\bNaN\b|\[object /);
  await checkAccessibility(page);

  const desktop = page.viewportSize();
  await page.setViewportSize(PHONE);
  await page.emulateMedia({ colorScheme: "dark" });
  await checkAccessibility(page, ["color-contrast", "link-in-text-block", "scrollable-region-focusable"]);
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), PHONE.width);
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize(desktop);
}

/**
 * Presses a button with the keyboard.
 * @param {Page | Locator} scope @param {string} name
 */
export async function press(scope, name) {
  await scope.getByRole("button", { name, exact: true }).first().press("Enter");
}

/** @param {Page | Locator} scope @param {Record<string, string>} values by the labels of their fields */
export async function enter(scope, values) {
  for (const [label, value] of Object.entries(values)) {
    const control = scope.getByLabel(label, { exact: true });
    if (await control.evaluate((element) => element.matches("select"))) await control.selectOption(value);
    else await control.fill(value);
  }
}

/**
 * Confirms the open dialog, after checking that a shell and `program` accept the command that it shows.
 * @param {Page} page @param {string} program
 */
export async function confirm(page, program) {
  const command = await page.innerText("dialog .command code");
  execFileSync("sh", ["-c", `thetis() { "$0" "$@" --help; }; ${command}`, program]);
  await page.locator("dialog .primary").press("Enter");
  // On a busy machine a leader can change just then. The second attempt may be refused because the first took effect,
  // so the caller checks the result.
  let mayBeDone = false;
  await until(`the success of ${command}`, async () => {
    const [error] = await page.locator("dialog form > [role=alert] > .bad").allInnerTexts();
    if (error) {
      console.log(error);
      const isRefused = error.includes("Nothing was changed");
      await page.keyboard.press(isRefused && mayBeDone ? "Escape" : "Enter");
      mayBeDone ||= !isRefused;
    }
    return (await page.locator("dialog").count()) === 0;
  });
}
