// sign-on.js: logs in at a real OpenID Connect provider, which runs in this process. It prints "issuer URL", and then reads a
// line with the addresses of three consoles.

import assert from "node:assert/strict";
import { generateKeyPairSync, sign } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { logIn, shows, until, visit, withPage } from "./browser.js";
import { audit, press } from "./checks.js";

/** @import { Page } from "playwright-core" */

const { default: Provider } = await import(createRequire(import.meta.url).resolve("oidc-provider"));

const SIGN_ON = "Log in with single sign-on";
/** What the provider puts into the next access token. */
const issued = { audience: "thetis", accessTokenTTL: 2 };
const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
const seen = { renewals: 0, revocations: 0 };

/** @param {string} issuer @param {string[]} consoles */
function createProvider(issuer, consoles) {
  const grant_types = ["authorization_code", "refresh_token"];
  const provider = new Provider(issuer, {
    clients: [{ client_id: "console", token_endpoint_auth_method: "none", redirect_uris: consoles, grant_types }],
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    pkce: { required: () => true },
    issueRefreshToken: () => true,
    clientBasedCORS: (_, origin) => consoles.includes(`${origin}/`),
    features: {
      revocation: { enabled: true },
      resourceIndicators: {
        defaultResource: () => "urn:thetis",
        useGrantedResource: () => true,
        getResourceServerInfo: () => ({ scope: "profile", accessTokenFormat: "jwt", ...issued }),
      },
    },
  });
  // Its pages import a font from the internet.
  provider.use(async (context, next) => {
    await next();
    if (typeof context.body === "string") context.body = context.body.replace(/@import url\(.*?\);/g, "");
  });
  provider.on("grant.success", ({ oidc }) => {
    if (oidc.params.grant_type === "refresh_token") seen.renewals += 1;
  });
  provider.on("grant.revoked", () => {
    seen.revocations += 1;
  });
  return provider;
}

/** @param {Page} page */
function stored(page) {
  return page.evaluate(() => ({
    token: sessionStorage.getItem("thetis.token:/"),
    renewal: JSON.parse(sessionStorage.getItem("thetis.renewal:/")),
  }));
}

/** @param {Page} page @param {string} user */
async function signOn(page, user) {
  await page.context().clearCookies();
  await press(page, SIGN_ON);
  await page.locator("[name=login]").fill(user);
  await page.locator("[name=password]").fill("any");
  await press(page, "Sign-in");
  await press(page, "Continue");
}

/** @param {Page} page @param {string} url */
async function failures(page, url) {
  await page.goto(`${url}?code=planted&state=planted`);
  await shows(page, ["did not begin in this tab", SIGN_ON]);
  await audit(page);

  await press(page, SIGN_ON);
  await page.getByText("Cancel").click();
  await page.getByText("refused the login: End-User aborted").waitFor();

  issued.audience = "another service";
  await signOn(page, "alice");
  await page.getByText("does not accept the provider's access token").waitFor();
  assert.equal((await stored(page)).token, null);
  issued.audience = "thetis";
}

/** @param {Page} page @param {string} url */
async function session(page, url) {
  await page.goto(`${url}#/topics/orders/records?where=value.total+%3E+100`);
  await signOn(page, "alice");
  await page.getByText("1 match").waitFor();
  assert.equal(page.url(), `${url}#/topics/orders/records?where=value.total+%3E+100`);
  await shows(page, ["alice"], ".preferences");
  await visit(page, "#/topics/payments/records");
  await shows(page, ["User:alice"]);

  // The live tail makes no other requests.
  for (const hash of ["#/topics/orders/records?tail=on", "#/topics"]) {
    await visit(page, hash);
    const before = seen.renewals;
    await until("two renewals", async () => seen.renewals >= before + 2);
    assert.doesNotMatch(await page.innerText("main"), /expired/);
  }
  await shows(page, ["orders"]);
  assert.doesNotMatch(await page.innerText("main"), /payments/);
}

/** @param {Page} page @param {import("node:http").Server} server */
async function outage(page, server) {
  const [respond] = server.listeners("request");
  server.removeAllListeners("request").on("request", (request) => request.destroy());
  await shows(page, ["The identity provider at"]);
  server.removeAllListeners("request").on("request", respond);
  await until("the page to recover", async () => !(await page.innerText("main")).includes("identity provider"));
  await shows(page, ["alice"], ".preferences");
}

/** @param {Page} page @param {string} url */
async function ends(page, url) {
  // The provider still knows the user, and asks nothing.
  await page.goto(url);
  await press(page, SIGN_ON);
  await page.locator(".preferences").waitFor();
  const { renewal } = await stored(page);
  const body = new URLSearchParams({ client_id: "console", token: renewal.token });
  assert((await fetch(renewal.client.revocation_endpoint, { method: "POST", body })).ok);
  await shows(page, ["Your session has ended"]);

  // So that no renewal is in progress at the logout.
  issued.accessTokenTTL = 3600;
  await signOn(page, "bob");
  await page.locator(".preferences").getByText("bob").waitFor();
  const before = seen.revocations;
  await press(page, "Log out");
  await shows(page, [SIGN_ON]);
  assert(seen.revocations > before);
  assert.deepEqual(await stored(page), { token: null, renewal: null });

  await logIn(page, "root", "secret");
  await page.locator(".preferences").getByText("root").waitFor();
}

/** A response that lasts ends with its token. @param {string} issuer @param {string} url */
async function followUntilExpiry(issuer, url) {
  const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  await until("a token to expire while it is in use", async () => {
    // A node accepts a token for 60 s after it has expired.
    const claims = { iss: issuer, aud: "thetis", sub: "alice", exp: Date.now() / 1000 - 57 };
    const signed = `${encode({ alg: "RS256" })}.${encode(claims)}`;
    const authorization = `Bearer ${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`;
    const response = await fetch(`${url}api/v1/topics/orders/follow`, { headers: { authorization } });
    return response.ok && (await response.text()).includes("the token has expired; log in again");
  });
}

const server = createServer().listen(0, "127.0.0.1");
await once(server, "listening");
// Another site than the console's, as in production.
const issuer = `http://localhost:${server.address().port}`;
console.log(`issuer ${issuer}`);
const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
const consoles = (await lines.next()).value.split(" ").map((address) => `http://${address}/`);
server.on("request", createProvider(issuer, consoles).callback());

const expiry = followUntilExpiry(issuer, consoles[1]);
await withPage(async (page) => {
  await failures(page, consoles[0]);
  await session(page, consoles[0]);
  await outage(page, server);
  await ends(page, consoles[2]);
});
await expiry;
process.exit(0);
