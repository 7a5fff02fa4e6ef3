// The lite topics of a parent topic: their number, their groups, and a lookup by name.

import { Search } from "lucide";
import { useState } from "preact/hooks";
import { useLive } from "../../api/load";
import type { LiteSubscriber, LiteTopic, TopicDetail } from "../../api/types";
import { duration, MINUTE_MS } from "../../lib/format";
import { t } from "../../lib/texts";
import { Button } from "../../ui/Button";
import { link, moment, numeric, text, type Column } from "../../ui/columns";
import { Form, Text } from "../../ui/form";
import { Stat } from "../../ui/layout";
import { Loaded } from "../../ui/status";
import { Table } from "../../ui/Table";

const GROUP = link("group", "consumer", (row: { group: string }) => row.group);
const QUEUES: Column<LiteTopic>[] = [
  text("broker", (row) => row.broker),
  numeric("minOffset", (row) => row.minOffset, 120),
  numeric("maxOffset", (row) => row.maxOffset, 120),
  moment("lastProduced", (row) => row.lastProduced),
];
const SUBSCRIBERS: Column<LiteSubscriber>[] = [
  GROUP,
  text("client", (row) => (row.clientId === "*" ? t("lite.model.wildcard") : row.clientId), 260),
];

export function LiteTopics({ of: { topic, brokers } }: { of: TopicDetail }) {
  const [typed, setTyped] = useState("");
  const [liteTopic, setLiteTopic] = useState("");
  const minutes = brokers[0]?.liteExpirationMinutes ?? 0;
  return (
    <>
      <Loaded from={useLive("topic/lite", { topic: topic.name })}>
        {({ count, groups }) => (
          <>
            <dl class="stats">
              <Stat label="liteTopics" value={count} />
              <Stat
                label="lite.expiration"
                value={minutes}
                format={(value) => (value ? duration(value * MINUTE_MS) : t("lite.never"))}
              />
            </dl>
            <Table
              titled
              name="groups"
              empty="empty.liteGroups"
              rows={groups.map((group) => ({ group }))}
              columns={[GROUP]}
            />
          </>
        )}
      </Loaded>
      <Form class="card padded stack" onSubmit={() => setLiteTopic(typed.trim())}>
        <Text label="liteTopic" required value={typed} onChange={setTyped} />
        <div class="row">
          <Button icon={Search} label="search" />
        </div>
      </Form>
      {liteTopic && <Found topic={topic.name} liteTopic={liteTopic} />}
    </>
  );
}

function Found(params: { topic: string; liteTopic: string }) {
  return (
    <Loaded from={useLive("topic/lite", params)}>
      {({ found }) => (
        <>
          <Table titled name="queues" rows={found} columns={QUEUES} />
          <Table
            titled
            name="lite.subscribers"
            empty="empty.liteSubscribers"
            rows={found.flatMap((row) => row.subscribers)}
            columns={SUBSCRIBERS}
          />
        </>
      )}
    </Loaded>
  );
}
