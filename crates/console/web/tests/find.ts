// "Where is my message?", against consumers of RocketMQ's official clients in each state.

import assert from "node:assert/strict";
import en from "../src/locales/en.json";
import { choose, field, fill, front, hasRows, ignoreErrors, loaded, page, press, rows, sees, visit } from "./browser";
import { STANDALONE, createGroup, createTopic, mqadmin, raptormq, until, type Cases } from "./cluster";
import { startConsumer, type ConsumerKind } from "./consumers";
import type { GroupDelivery } from "../src/api/types";
import { looksRight, setAppearance } from "./looks";

const HOUR_MS = 3_600_000;

/** The message's key is its topic and body. */
const send = (topic: string, body: string, tag = "paid") =>
  raptormq(`send ${topic} ${body} --key ${topic}-${body} --tag ${tag}`);
const delivery = (group: string) => front().locator(`[data-group="${group}"]`);

async function find(text: string) {
  await fill({ "find.title": text });
  await press("search");
}

/** Repeats the search for a key until the group's row shows the state and all the texts. */
async function shows(key: string, group: string, state: GroupDelivery["state"], ...texts: RegExp[]) {
  let shown = "";
  const isShown = async () => {
    await find(key);
    await page.locator("main:not(:has(.spinner))").waitFor();
    shown = (await delivery(group).allInnerTexts()).join();
    const badges = await delivery(group).locator(".badge").allInnerTexts();
    return badges[0] === en[`groupState.${state}`] && texts.every((text) => text.test(shown));
  };
  await until(`${key} is ${state}`, isShown).catch((error: Error) => assert.fail(`${error.message}; shown: ${shown}`));
}

async function eachState(kind: ConsumerKind) {
  const [topic, group] = [`find-${kind}`, `find-${kind}-billing`];
  await createTopic(topic);
  const consumer = await startConsumer(kind, group, topic, { expression: "paid", retryMs: HOUR_MS });
  send(topic, "ok");
  send(topic, "other", "refunded");
  send(topic, "fail");
  send(topic, "hang");
  await until("three are delivered", () => consumer.received.length >= 3);
  await visit("message");
  const settled = async (presence: RegExp) => {
    await shows(`${topic}-ok`, group, "consumed", presence);
    await shows(`${topic}-other`, group, "filtered", presence, /“paid”/);
    await shows(`${topic}-fail`, group, "retrying", presence, /Attempt 2\. Due at \d{4}-/);
  };
  // This comes first, because Java's pop consumer gets the message again after a minute.
  await shows(`${topic}-hang`, group, "inFlight", /Attempt 1/);
  await settled(/Online/);
  await consumer.recover();
  await shows(`${topic}-hang`, group, "consumed");
  await consumer.stop();
  await settled(/Offline/);
  send(topic, "late");
  await shows(`${topic}-late`, group, "waiting", /no consumer is connected/i);
}

export const finding: Cases = {
  "find-states-of-pull": () => eachState("pull"),
  "find-states-of-pop": () => eachState("pop"),
  "find-states-of-grpc": () => eachState("grpc"),

  async "find-dead-letters"() {
    const [topic, key] = ["find-dead", "find-dead-fail"];
    await createTopic(topic);
    const consumers = [
      await startConsumer("pull", "find-dead-pull", topic, { maxRetries: 1 }),
      await startConsumer("grpc", "find-dead-grpc", topic, { maxRetries: 1 }),
    ];
    await startConsumer("pull", "find-dead-patient", topic, { retryMs: HOUR_MS });
    await startConsumer("pull", "find-dead-refunds", topic, { expression: "refunded" });
    send(topic, "fail");
    await visit("message");
    for (const group of ["find-dead-pull", "find-dead-grpc"]) await shows(key, group, "deadLettered", /Online/);
    await shows(key, "find-dead-patient", "retrying");
    for (const consumer of consumers) await consumer.stop();
    await shows(key, "find-dead-grpc", "deadLettered", /Offline/);
    await shows(key, "find-dead-pull", "deadLettered", /Offline/, /Attempt 1 failed/);
    await looksRight("find");
    await delivery("find-dead-pull").getByRole("link", { name: en["event.openDeadLetter"] }).click();
    await sees("find-dead-pull gave up after 2 attempts");
    await visit("dlqMessage/find-dead-grpc");
    await rows("messages").getByRole("button").first().click();
    await sees("find-dead-grpc gave up after 2 attempts");
    await press("resend");
    const routes = () => field("via").locator("option").allInnerTexts();
    await until(
      "no consumer is offered",
      async () => (await routes()).join() === `${en["via.retry"]},${en["via.topic"]}`,
    );

    await visit(`topic/${topic}?tab=messages`);
    await rows("messages").getByRole("button").first().click();
    await sees(en["groupState.deadLettered"], delivery("find-dead-pull"));
    await delivery("find-dead-pull").getByRole("link", { name: "find-dead-pull" }).click();
    await page.waitForURL(/consumer\/find-dead-pull/);
    await loaded();
  },

  async "find-skipped"() {
    const [topic, group] = ["find-skipped", "find-skipped-billing"];
    await Promise.all([createTopic(topic), createGroup(group)]);
    const consumer = await startConsumer("pull", group, topic);
    send(topic, "first");
    await visit("message");
    await shows(`${topic}-first`, group, "consumed");
    await consumer.stop();
    send(topic, "second");
    await shows(`${topic}-second`, group, "waiting", /no consumer is connected/i);
    await looksRight("find-cause");
    mqadmin(`resetOffsetByTime -g ${group} -t ${topic} -s now`);
    await shows(`${topic}-second`, group, "skipped", /offset reset/);
  },

  async "find-waiting"() {
    const topic = "find-waiting";
    await createTopic(topic);
    for (const how of [{ delayLevel: 18 }, { transaction: "rollback" }, {}]) {
      const body = JSON.stringify({ topic, keys: "ORD-4711", body: '{"order":4711}', ...how });
      await fetch(`${STANDALONE}/api/v1/message/send`, { method: "POST", headers: { "X-XSRF-TOKEN": "1" }, body });
    }
    await visit(`message?tab=tail&topic=${topic}`);
    await press("send.message");
    await choose("delivery", "at");
    await fill({ body: "close the order", keys: "ORD-4711" });
    await field("time").fill(
      await page.evaluate((ms) => new Date(Date.now() + ms).toISOString().slice(0, 16), 10 * HOUR_MS),
    );
    await press("send");
    await rows("result").getByRole("link").click();
    await sees(/Due at .*, in 2 h/);
    await sees("close the order");
    await looksRight("message-waiting");

    const id = await page.locator("h1").innerText();
    await field("find.title").fill(' "ORD-4711" ');
    await page.keyboard.press("Enter");
    await sees(en["messageStatus.rolledBack.hint"]);
    assert.equal(await page.locator("article").count(), 4);
    await looksRight("find-waiting");
    await press("find.showState");
    await sees(/Due at/, page.locator("article").last());
    await find(`INFO SendResult [sendStatus=SEND_OK, msgId=${id}, queueOffset=0]`);
    await sees(`Looked up ${id}`);
    assert.equal(await page.locator("article").count(), 1);
  },

  async "find-nothing-and-scan"() {
    await createTopic("find-scan");
    raptormq("send find-scan", '{"order":"ORD-0815","city":"\\u676d\\u5dde"}', "other");
    await visit("proxy");
    await setAppearance("en", "light", 390);
    await page.getByRole("link", { name: en.find, exact: true }).click();
    await setAppearance("en", "light", 1280);
    await fill({ topic: "find-typo" });
    await find("ORD-0815");
    await sees("find-typo", page.getByRole("alert"));
    ignoreErrors(/status of 404/);
    await fill({ topic: "" });
    await press("search");
    await sees(/index of keys and IDs.* on broker-a/);
    await looksRight("find-nothing");
    await press("find.scan");
    await sees(en["search.chooseTopic"]);
    await fill({ topic: "find-scan" });
    await press("search");
    await hasRows("messages", 1);
    await fill({ condition: "杭州" });
    await press("search");
    await page.waitForURL(/filter=%E6/);
    await sees("ORD-0815", rows("messages"));
  },
};
