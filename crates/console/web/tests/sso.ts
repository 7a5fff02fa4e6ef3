// Single sign-on against a real OpenID provider.

import assert from "node:assert/strict";
import { button, fill, ignoreErrors, loaded, page, press, rows, sees, visit } from "./browser";
import type { Cases } from "./cluster";
import { looksRight } from "./looks";
import { CLIENT_SECRET, withSso } from "./provider";

/** Ends the session at the provider, opens a page of the console, and goes on to the provider. */
async function begin(url: string, path = "topic") {
  await page.context().clearCookies();
  await page.goto(`${url}/#/${path}`);
  await press("sso.logIn");
}

async function submit(account: string, choice = "Continue") {
  await page.getByRole("textbox", { name: "Account" }).fill(account);
  await page.getByRole("button", { name: choice }).click();
}

async function logIn(url: string, account: string, role: string, path?: string) {
  await begin(url, path);
  await submit(account);
  await isLoggedIn(`oidc:${account}@example.com · ${role}`);
}

/** Logs in with the browser's cookies but without loading pages, which is faster. Returns the console's response. */
async function logInByRequests(url: string, account: string) {
  const options = { headers: { "x-xsrf-token": "1" }, ignoreHTTPSErrors: true };
  const post = (path: string, data: object) => page.request.post(`${url}/api/v1/sso/${path}`, { ...options, data });
  const follow = async (link: string) => new URL((await page.request.get(link, options)).url());
  let end = await follow(((await (await post("start", {})).json()) as { url: string }).url);
  if (end.pathname.startsWith("/interaction/")) end = await follow(`${end.href}?account=${account}`);
  const { state, code } = Object.fromEntries(end.searchParams);
  return (await post("finish", { state, code })).text();
}

const isLoggedIn = (caption: string) => sees(caption, page.locator(".topbar"));
const fails = (text: string) => sees(text, page.getByRole("alert"));

async function logOut() {
  await page.getByTitle("Account").click();
  await press("logOut");
  await button("sso.logIn").waitFor();
}

export const sso: Cases = {
  "sso-login-and-roles": () =>
    withSso({}, async (setup) => {
      const { url } = setup;
      await logIn(url, "cat", "Viewer", "message?topic=orders");
      assert.equal(page.url(), `${url}/#/message?topic=orders`);
      await loaded();
      assert.equal(await button("send.message").count(), 0);
      assert.equal((await page.request.get(`${url}/api/v1/audit`)).status(), 403);

      ignoreErrors(/status of 40[13]/);
      const cookie = (await page.context().cookies(`${url}/`)).map(({ name, value }) => `${name}=${value}`).join("; ");
      const status = async () => (await fetch(`${url}/api/v1/settings`, { headers: { cookie } })).status;
      assert.equal(await status(), 200);
      await logOut();
      assert.equal(await status(), 401);
      // The session at the provider goes on.
      await press("sso.logIn");
      await isLoggedIn("oidc:cat@example.com");

      await logOut();
      await begin(url);
      await submit("dan");
      await fails("Your account has no access");
      await fails('the claim "realm.groups" lists sales');
      await looksRight("sso-rejected");

      await logIn(url, "bob", "Operator", "message");
      await button("send.message").waitFor();
      await logOut();
      await logIn(url, "ann", "Admin", "ops");
      const { csrf } = (await (await page.request.get(`${url}/api/v1/session`)).json()) as { csrf: string };
      const change = (token: string) =>
        page.request.post(`${url}/api/v1/settings`, { headers: { "x-xsrf-token": token }, data: {} });
      assert.deepEqual([(await change("wrong")).status(), (await change(csrf)).status()], [403, 200]);

      await logOut();
      await fill({ user: "ann@example.com", password: "secret" });
      await press("logIn");
      await page.locator(".shell").waitFor();
      await visit("audit", url);
      await sees("settings", rows("audit", "oidc:ann@example.com"));
      const audit = await (await page.request.get(`${url}/api/v1/audit`)).text();
      const entries = (JSON.parse(audit) as { rows: { user: string; action: string; ok: boolean }[] }).rows;
      assert.deepEqual(entries.map(({ user, action, ok }) => `${user} ${action} ${ok}`).slice(0, 5), [
        "ann@example.com login true",
        "oidc:ann@example.com settings true",
        "oidc:ann@example.com sso/finish true",
        "oidc:bob@example.com sso/finish true",
        "oidc:dan@example.com sso/finish false",
      ]);
      assert.ok(!(audit + setup.output()).includes(CLIENT_SECRET));
    }),

  "sso-tokens-and-keys": () =>
    withSso({}, async (setup) => {
      const { url } = setup;
      ignoreErrors(/status of 401/);
      await begin(url);
      await submit("", "Deny");
      await fails("access_denied");

      // The response arrives in a browser that did not start this login.
      await press("sso.logIn");
      await page.getByRole("textbox", { name: "Account" }).waitFor();
      await page.context().clearCookies({ name: /^RAPTORMQ_/ });
      await submit("cat");
      await fails("was not started in this browser");

      setup.alterTokens({ claims: { aud: "another-client" } });
      await press("sso.logIn");
      await fails("its audience is not the client console");
      for (const [change, error] of [
        [{ claims: { iss: "https://localhost/other" } }, "its issuer is not"],
        [{ claims: { aud: ["console", "another-client"], azp: "another-client" } }, "its audience is not"],
        [{ claims: { exp: Math.floor(Date.now() / 1000) - 120 } }, "it has expired"],
        [{ claims: { nonce: "another" } }, "its nonce belongs to another login"],
        [{ claims: { sub: "ann" } }, "describes another user"],
        [{ header: { alg: "none" } }, "is not supported"],
        [{ header: { alg: "HS256" } }, "it is signed with HS256"],
        [{ hasUnknownKey: true }, "its signature matches none of the provider's keys"],
      ] as const) {
        setup.alterTokens(change);
        assert.match(await logInByRequests(url, "cat"), new RegExp(error));
      }

      // Claims in the ID token take precedence over those of the UserInfo endpoint.
      setup.alterTokens({ claims: { preferred_username: "kit", realm: { groups: "on-call" } } });
      await press("sso.logIn");
      await isLoggedIn("oidc:kit · Operator");
      await logOut();
      setup.rotateKey("RS256");
      await logIn(url, "cat", "Viewer");
      for (const algorithm of ["PS256", "ES256", "EdDSA"] as const) {
        setup.rotateKey(algorithm);
        assert.match(await logInByRequests(url, "bob"), /"role":"operator"/);
      }
    }),

  "sso-outage-and-expiry": () =>
    withSso({ sessionSeconds: "1" }, async (setup) => {
      const { url } = setup;
      ignoreErrors(/status of (401|502)/);
      setup.setProviderDown(true);
      await begin(url);
      await fails("The identity provider is unavailable");
      await fill({ user: "ann@example.com", password: "secret" });
      await press("logIn");
      await logOut();
      assert.equal(await page.getByRole("alert").count(), 0);

      setup.setProviderDown(false);
      await press("sso.logIn");
      const [finished] = await Promise.all([page.waitForResponse(/sso\/finish/), submit("cat")]);
      assert.equal(finished.status(), 200);
      await button("sso.logIn").waitFor();
      assert.equal((await page.request.get(`${url}/api/v1/settings`)).status(), 401);
    }),
};
