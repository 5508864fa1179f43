// load-times.js URL PAGE...: prints for each page the milliseconds until it shows its data.

import assert from "node:assert/strict";
import { visit, withPage } from "./browser.js";

const [url, ...hashes] = process.argv.slice(2);

await withPage(async (page) => {
  await page.goto(`${url}#/access`);
  await visit(page, "#/access");
  for (const hash of hashes) {
    const start = performance.now();
    await visit(page, hash);
    console.log(Math.round(performance.now() - start));
    assert.deepEqual(await page.getByRole("alert").allInnerTexts(), []);
    assert.doesNotMatch(await page.innerText("main"), /incomplete:|Not found|No such/i);
  }
});
