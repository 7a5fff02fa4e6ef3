// The first steps: on the dashboard of an empty cluster, and on their own page.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync } from "node:fs";
import { tmpdir } from "node:os";
import en from "../src/locales/en.json";
import { hostOf, isAddressList, seenFrom } from "../src/pages/start/addresses";
import { field, fill, page, sees, visit, type Key } from "./browser";
import { until, type Cases } from "./cluster";
import { looksRight, PAGE_LOOKS } from "./looks";

const EXAMPLES = process.env.RAPTORMQ_EXAMPLES ?? "../../../examples";
const FILES = {
  "start.java": "java/src/main/java/Hello.java",
  "start.spring": "spring-boot/src/main/resources/application.properties",
  "start.go": "go/main.go",
  "start.python": "python/hello.py",
  "start.rust": "rust/src/main.rs",
};

const open = (tab: Key) => page.locator(".tabs").getByRole("link", { name: en[tab], exact: true }).click();
const snippet = (file: string) => page.locator("figure", { has: page.getByText(file, { exact: true }) }).locator("pre");

/** Runs `test` with the console of a new standalone, whose ports are moved by 300. */
async function withEmptyCluster(test: (console: string) => Promise<void>) {
  const console = "http://127.0.0.1:8382";
  const data = mkdtempSync(`${process.env.PICTURES ?? tmpdir()}/empty-`);
  const server = spawn(process.env.RAPTORMQ_BIN ?? "raptormq", ["standalone", "-o", "300", "-d", data], {
    stdio: "ignore",
  });
  const exited = once(server, "exit");
  try {
    await until("the console knows the proxy", async () => {
      const response = await fetch(`${console}/api/v1/proxies`).catch(() => undefined);
      return (await response?.text())?.includes(":8381");
    });
    await test(console);
  } finally {
    await visit("");
    server.kill();
    await exited;
  }
}

export const start: Cases = {
  "start-empty-cluster": () =>
    withEmptyCluster(async (console) => {
      await visit("", console);
      await sees(en["start.title"]);
      await sees("rocketmq-client-java", snippet("pom.xml"));
      await looksRight("start-dashboard");
      for (const [tab, path] of Object.entries(FILES)) {
        await open(tab as Key);
        const source = readFileSync(`${EXAMPLES}/${path}`, "utf8");
        const expected = source.replace(":8081", ":8381").replace(":9876", ":10176");
        assert.notEqual(expected, source);
        assert.equal(await snippet(path.replace(/.*\//, "")).textContent(), expected.trimEnd());
        assert.match((await page.locator("main details pre").last().textContent()) ?? "", / -t Hello\w+$/);
      }

      const send = spawn(process.env.RAPTORMQ_BIN ?? "raptormq", ["send", "First", "hello", "-n", "127.0.0.1:10176"]);
      assert.deepEqual(await once(send, "exit"), [0, null]);
      await page.getByText(en["start.title"]).waitFor({ state: "detached" });
      await page.getByRole("link", { name: en["start.page"], exact: true }).click();
      await sees("127.0.0.1:8381", snippet("Hello.java"));
    }),

  async "start-other-address"() {
    await visit("start?tab=start.python");
    await fill({ "start.endpoint": "mq.example.com:18081" });
    await sees('ENDPOINT = "mq.example.com:18081"');
    await open("start.go");
    await sees('endpoint = "mq.example.com:18081"');
    await fill({ "start.endpoint": 'a:1"; import os' });
    await sees(en["start.address.invalid"]);
    assert.equal(await page.locator("figure").count(), 0);
    await open("start.spring");
    assert.equal(await field("nameServer").inputValue(), "127.0.0.1:9876");
    await page.getByText(en["start.troubles"]).click();
    await looksRight("start-spring", PAGE_LOOKS);
  },

  async "start-without-proxy"() {
    for (const [unreported, text] of [
      [["java-broker"], en["start.unknownProxy"]],
      [[], en["start.noProxy"]],
    ] as const) {
      await page.route("**/api/v1/proxies?*", (route) => route.fulfill({ json: { rows: [], unreported, errors: [] } }));
      await visit("start");
      await sees(text);
    }
    await looksRight("start-no-proxy");
    await open("start.spring");
    await page.getByText(en["start.noProxy"]).waitFor({ state: "detached" });
    await page.unrouteAll();
  },

  "start-addresses"() {
    assert.equal(seenFrom("mq.example.com", "127.0.0.1:9876;10.0.0.2:9876"), "mq.example.com:9876;10.0.0.2:9876");
    assert.equal(seenFrom("[fd00::1]", "[::1]:8081"), "[fd00::1]:8081");
    assert.equal(seenFrom("localhost", "127.0.0.1:8081"), "127.0.0.1:8081");
    assert.equal(hostOf("[fd00::1]:9876;b:9876"), "[fd00::1]");
    assert.deepEqual(["a:1;[::1]:2", "", "a", "a:1;", "a:1\n"].map(isAddressList), [true, false, false, false, false]);
  },
};
