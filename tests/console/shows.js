// shows.js URL USER PASSWORD PAGE TEXT...: waits until a page of the console shows all texts. USER may be empty.

import { logIn, shows, withPage } from "./browser.js";

const [url, user, password, hash, ...texts] = process.argv.slice(2);

await withPage(async (page) => {
  await page.goto(url + hash);
  if (user) await logIn(page, user, password);
  await shows(page, texts);
});
