// Priority topics and lite topics.

import en from "../src/locales/en.json";
import { choose, confirm, fill, press, rows, sees, visit } from "./browser";
import { apiReturns, BROKER, prints, type Cases } from "./cluster";
import { looksRight } from "./looks";

async function createTopic(name: string, type: string, more: Parameters<typeof fill>[0] = {}) {
  await visit("topic");
  await press("topic.create");
  await choose("messageType", type);
  await fill({ name, writeQueues: 4, readQueues: 4, ...more });
  await confirm("create");
  await apiReturns("topics", `"${name}"`);
}

async function send(topic: string, fields: Parameters<typeof fill>[0]) {
  await visit(`topic/${topic}`);
  await press("send.message");
  await fill({ body: "text", ...fields });
  await press("send");
  await sees("SEND_OK");
}

export const topicTypes: Cases = {
  async "priority-topic"() {
    await createTopic("jobs", "PRIORITY");
    await send("jobs", { priority: 2 });
    await prints(`queryMsgByOffset -t jobs -b broker-a -i 2 -o 0`, /_SYS_MSG_PRIORITY_=2/);
    await visit("topic/jobs");
    await sees(en["topic.priorities"]);
  },

  async "lite-topics"() {
    await createTopic("chats", "LITE", { "lite.expirationMinutes": 90 });
    await visit("consumer");
    await press("group.create");
    await fill({ name: "archive", "lite.parent": "chats" });
    await choose("lite.model", "wildcard");
    await looksRight("lite-group-dialog");
    await confirm("create");
    await prints(`getBrokerLiteInfo -b ${BROKER} -d`, /"chats":\s*90[^]*"archive"/);
    await send("chats", { liteTopic: "room-7" });

    await visit("topic/chats?tab=liteTopics");
    await rows("groups", "archive").waitFor();
    await fill({ liteTopic: "room-7" });
    await press("search");
    await rows("queues", "broker-a").waitFor();
    await looksRight("lite-topics");

    await apiReturns("groups", '"archive"');
    await visit("consumer/archive?tab=liteTopics");
    await rows("lite.mostLag", "room-7").waitFor();
    await looksRight("lite-group");
  },
};
