// Priority, lite, compacted and static topics, and limits.

import en from "../src/locales/en.json";
import { choose, confirm, fill, front, press, rows, sees, visit } from "./browser";
import { apiReturns, BROKER, createGroup, prints, type Cases } from "./cluster";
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

  async "compacted-topic"() {
    await visit("topic");
    await press("topic.create");
    await fill({ name: "prices", writeQueues: 1, readQueues: 1, "dedup.window": 120 });
    await front().getByLabel(en["compaction.on"]).check();
    await looksRight("compacted-dialog");
    await confirm("create");
    await apiReturns("topics", '"compacted":true');
    await send("prices", { keys: "bread" });
    await visit("topic/prices");
    await sees(/repeated within 2 min/);
    await rows("compaction", "broker-a").waitFor();
    await looksRight("compacted-topic");

    await visit("message/bread?topic=prices&broker=broker-a&queueId=0&offset=0");
    await press("key.delete");
    await looksRight("delete-key");
    await confirm("delete");
    await prints("queryMsgByOffset -t prices -b broker-a -i 0 -o 1", /TOMBSTONE=true/);
    await visit(`cluster/${BROKER}`);
    await sees(en["dedup.duplicates"]);
    await sees(en["appends.p99"]);
    await looksRight("deduplication");

    await visit("topic/prices");
    await press("edit");
    await fill({ "dedup.window": 0 });
    await confirm("save");
    await front().getByText("repeated within").waitFor({ state: "detached" });
  },

  async "static-topic"() {
    await prints("updateStaticTopic -t ledger -qn 2 -b broker-a", /ledger/);
    await apiReturns("topic?topic=ledger", "logicalQueues");
    await apiReturns("topics", '"static":true');
    await visit("topic");
    // The table draws only the rows in view.
    await fill({ filter: "ledger" });
    await sees(en["mark.static"], rows("topics", "ledger"));
    await looksRight("topic-marks");
    await send("ledger", {});
    await visit("topic/ledger");
    await rows("static.queues", "broker-a / 1").waitFor();
    await looksRight("static-topic");
    await press("edit");
    await sees(en["static.fixed"]);
    await choose("perm", "4");
    await confirm("save");
    await apiReturns("topic?topic=ledger", '"perm":4');
  },

  async limits() {
    await createGroup("reports");
    await visit("consumer/reports?tab=limits");
    await press("limits.set");
    await fill({ "limits.consumeBytes": "2MiB" });
    await looksRight("limits-dialog");
    await confirm("save");
    await rows("limits.rates", "2 MiB").waitFor();
    await press("limits.cold.set");
    await fill({ "limits.cold.threshold": 4096 });
    await confirm("save");
    await rows("limits.cold", "4 KiB").waitFor();
    await prints(`getBrokerConfig -b ${BROKER}`, /reports:consumeBytes=2097152/);
    await looksRight("limits");

    await createTopic("exports", "NORMAL");
    await visit("topic/exports?tab=limits");
    await press("limits.set");
    await fill({ "limits.sendMessages": 750 });
    await front().getByText(en["copy.both"]).click();
    await sees(/updateBrokerConfig .* -k topicRateLimits -v exports:sendMessages=750/);
    await confirm("save");
    await rows("limits.rates", "750").waitFor();
    await press("limits.set");
    await fill({ "limits.sendMessages": "" });
    await confirm("save");
    await rows("limits.rates", "750").waitFor({ state: "detached" });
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
