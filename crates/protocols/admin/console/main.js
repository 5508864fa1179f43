// The entry point: the frame with the navigation, the theme, and which page a URL shows.

import { get, logInWith, logOut } from "./api.js";
import { ApiError } from "./error.js";
import { capital } from "./format.js";
import { endSession, loginForm } from "./login.js";
import { accessPage } from "./pages/access.js";
import { clientsPage } from "./pages/clients.js";
import { clusterPage } from "./pages/cluster.js";
import { eventsPage } from "./pages/events.js";
import { linkPage, linksPage } from "./pages/links.js";
import { overviewPage } from "./pages/overview.js";
import { readerPage } from "./pages/reader.js";
import { readersPage } from "./pages/readers.js";
import { schemasPage, subjectPage } from "./pages/schemas.js";
import { settingsPage } from "./pages/settings.js";
import { tablesPage } from "./pages/tables.js";
import { topicPage } from "./pages/topic.js";
import { topicsPage } from "./pages/topics.js";
import { transactionsPage } from "./pages/transactions.js";
import { finishLogin } from "./provider.js";
import { href, leavePage, segments } from "./route.js";
import { fill, h, patch } from "./ui/dom.js";
import { refreshSwitch } from "./ui/live.js";
import { button, heading, icon, link, messageOf, note, notice, row } from "./ui/parts.js";

/** @import { Child } from "./ui/dom.js" */

const THEME_KEY = "thetis.theme";
const RETRY_MS = 2000;

/** @type {{ name: import("./ui/parts.js").Icon, page: (...rest: string[]) => Child }[]} */
const SECTIONS = [
  { name: "overview", page: overviewPage },
  { name: "topics", page: (topic, tab) => (topic ? topicPage(topic, tab) : topicsPage()) },
  { name: "tables", page: tablesPage },
  { name: "readers", page: (kind, name) => (name ? readerPage(kind, name) : readersPage()) },
  { name: "schemas", page: (subject) => (subject ? subjectPage(subject) : schemasPage()) },
  { name: "clients", page: clientsPage },
  { name: "transactions", page: transactionsPage },
  { name: "cluster", page: clusterPage },
  { name: "links", page: (name) => (name ? linkPage(name) : linksPage()) },
  { name: "access", page: accessPage },
  { name: "settings", page: settingsPage },
  { name: "events", page: eventsPage },
];

const navigation = h("nav", { ariaLabel: "Sections" });
const main = h("main", "page stack");

function brand() {
  return h("div", "brand", h("img", { src: "console/logo.svg", alt: "" }), "Thetis");
}

function themeChoice() {
  const options = ["system", "light", "dark"].map((value) => h("option", { value }, `${capital(value)} theme`));
  const select = h("select", { ariaLabel: "Theme", value: document.documentElement.dataset.theme }, options);
  select.onchange = () => {
    localStorage.setItem(THEME_KEY, select.value);
    document.documentElement.dataset.theme = select.value;
  };
  return select;
}

function showPage() {
  leavePage();
  const [first, ...rest] = segments();
  const current = SECTIONS.find(({ name }) => name === (first || "overview"));
  const links = SECTIONS.map(({ name }) => {
    const target = href(name === "overview" ? [] : [name]);
    return h("a", { href: target, ariaCurrent: name === current?.name ? "page" : null }, icon(name), capital(name));
  });
  patch(navigation, links);
  fill(main, current ? current.page(...rest) : heading("No such page", link("#/", "Go to the overview")));
}

/** @param {string} selector */
function focus(selector) {
  const element = document.querySelector(selector);
  if (element instanceof HTMLElement) element.focus();
}

/** @param {import("./api.js").Got<"/session">} session */
function showFrame({ user, version, node }) {
  const skip = h("button", { className: "skip", onclick: () => focus("h1") }, "Skip to content");
  const account = user && row(h("strong", "", user), button("Log out", endSession));
  const about = note(`Version ${version}`, ` · node ${node}`);
  fill(
    document.body,
    h("header", "side", skip, brand(), navigation),
    main,
    h("footer", "preferences", refreshSwitch(), themeChoice(), account, about),
    h("div", { className: "toasts", role: "status" }),
  );
  showPage();
}

/** @param {string} title @param {Child} content */
function showAlone(title, content) {
  leavePage();
  fill(main);
  fill(document.body, h("main", "alone card stack", brand(), heading(title, location.host), content));
}

/** @param {string} reason */
function showLogin(reason) {
  showAlone("Log in", loginForm(reason, start));
  focus("input");
}

async function start() {
  try {
    showFrame(await get("/session", {}));
  } catch (error) {
    // The event `logout` has shown the login.
    if (error instanceof ApiError && error.status === 401) return;
    showAlone("Waiting for the node", notice("warn", messageOf(error)));
    setTimeout(start, RETRY_MS);
  }
}

addEventListener("logout", (event) => showLogin(/** @type {CustomEvent<string>} */ (event).detail));
addEventListener("hashchange", () => {
  if (!main.isConnected) return;
  const wasOnTab = document.activeElement?.closest(".tabs");
  showPage();
  scrollTo(0, 0);
  if (!document.querySelector("dialog")) focus(wasOnTab ? ".tabs [aria-current]" : "h1");
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || document.activeElement?.matches("input, textarea, select")) return;
  event.preventDefault();
  focus("input[type=search]");
});

document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? "system";
finishLogin()
  .then((tokens) => tokens && logInWith(tokens))
  .then(start, (error) => logOut(messageOf(error)));
