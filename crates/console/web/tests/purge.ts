// Purging a topic.

import assert from "node:assert/strict";
import en from "../src/locales/en.json";
import type { ChangeResults, PurgePreview } from "../src/api/types";
import { button, confirm, ignoreErrors, page, press, rows, sees, visit } from "./browser";
import { apiReturns, createTopic, raptormq, stored, until, type Cases } from "./cluster";
import { looksRight } from "./looks";

export const purge: Cases = {
  async "purge-topic"() {
    await createTopic("purged");
    raptormq("send purged one two three");
    await apiReturns("topic?topic=purged", '"messages":3');
    await visit("topic/purged");
    await press("purge");
    await sees("3", rows("preview", "broker-a"));
    await sees("3 messages of purged will be removed");
    await sees(/Dead letters stay/);
    assert.match((await button("purge").getAttribute("class")) ?? "", /danger/);
    await looksRight("purge");

    await confirm("purge");
    raptormq("send purged later");
    await until("only the later message is stored", () => stored("purged").join() === "later");
  },

  async "purge-resumes-after-a-failure"() {
    await createTopic("half-purged");
    raptormq("send half-purged before");
    await visit("topic/half-purged");
    // The standalone has one broker group, so a second one is added to the responses, and fails once.
    await page.route("**/topic/purge/preview*", async (route) => {
      const preview = (await (await route.fetch()).json()) as PurgePreview;
      const other = { broker: "broker-b", messages: 40, isPurged: false, lastPurge: null };
      const json = { ...preview, messages: preview.messages + other.messages, brokers: [...preview.brokers, other] };
      await route.fulfill({ json });
    });
    const failOnce = { times: 1 };
    await page.route(
      /topic\/purge(\?|$)/,
      async (route) => {
        const { results } = (await (await route.fetch()).json()) as ChangeResults;
        await route.fulfill({
          json: { results: [...results, { target: "broker-b", ok: false, detail: "timed out" }] },
        });
      },
      failOnce,
    );
    await press("purge");
    await sees("41 messages of half-purged");
    await press("purge");
    await sees(en["failed.partly"]);
    await sees(en["purge.resumed"]);
    await sees(en["purge.done"], rows("preview", "broker-a"));
    await looksRight("purge-resumed");

    raptormq("send half-purged since");
    await confirm("purge.complete");
    await page.unrouteAll({ behavior: "ignoreErrors" });
    assert.deepEqual(stored("half-purged"), ["since"]);
  },

  async "purge-is-rejected"() {
    await visit("topic/RMQ_SYS_TRACE_TOPIC");
    ignoreErrors(/status of [45]\d\d .*purge\/preview/);
    await press("purge");
    await sees(/system topic/, page.getByRole("alert"));
    assert.ok(await button("purge").isDisabled());
    await looksRight("purge-rejected");
    await press("cancel");
  },
};
