// Connected producers and consumers, and a consumer's running information.

import { Activity, Search } from "lucide";
import { useState } from "preact/hooks";
import { useLive, useNames, useOnce } from "../api/load";
import type { Client, RunningInfo, Subscription } from "../api/types";
import { duration, time, versionNumbers, yesNo } from "../lib/format";
import { go, here, route } from "../lib/router";
import { t } from "../lib/texts";
import { Button } from "../ui/Button";
import { Code, Commands, curl, mqadmin } from "../ui/Code";
import { numeric, link, moment, text, type Column } from "../ui/columns";
import { Dialog, openDialog } from "../ui/Dialog";
import { Check, Form, Text } from "../ui/form";
import { Facts, Page, Tabs } from "../ui/layout";
import { Loaded, Notice } from "../ui/status";
import { PairTable, Table } from "../ui/Table";

export const CLIENT_COLUMNS: Column<Client>[] = [
  text("client", (row) => row.clientId, 180),
  text("address", (row) => row.address, 160),
  text("language", (row) => row.via?.sdkLanguage ?? row.language, 85),
  text("version", (row) => row.via?.sdkVersion ?? versionNumbers(row.version), 75),
  text("proxy", ({ via }) => (via ? `${via.grpc ? "gRPC" : "Remoting"} · ${via.proxy ?? t("unknown")}` : ""), 185),
];

const PRODUCERS: Column<Client>[] = [
  text("group", (row) => row.group, 210),
  ...CLIENT_COLUMNS,
  {
    ...moment("lastHeartbeat", (row) => row.lastHeartbeat),
    width: 115,
    show: (row) => time(row.lastHeartbeat ?? 0).slice(-8),
  },
];
const CONSUMERS: Column<Client>[] = [link("group", "consumer", (row) => row.group), ...CLIENT_COLUMNS];

export function Clients() {
  const { topic = "" } = route.value.params;
  const [typed, setTyped] = useState(topic);
  return (
    <Page title="producers">
      <Form class="card padded query" onSubmit={() => go(here({ topic: typed }))}>
        <Text
          label="clients.topic"
          example={t("all")}
          suggestions={useNames("topics")}
          value={typed}
          onChange={setTyped}
        />
        <Button icon={Search} label="search" />
      </Form>
      <Loaded from={useLive("clients", { topic })}>
        {({ rows }) => (
          <Tabs
            of={{
              producers: <Producers rows={rows.filter((row) => row.kind === "producer")} />,
              consumers: (
                <Table
                  name="consumers"
                  empty="empty.clients"
                  rows={rows.filter((row) => row.kind === "consumer")}
                  columns={CONSUMERS}
                  actions={runningInfoButton}
                />
              ),
            }}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Producers({ rows }: { rows: Client[] }) {
  const [showsInternal, setShowsInternal] = useState(false);
  const count = rows.filter((row) => row.internal).length;
  return (
    <Table
      name="producers"
      empty="empty.clients"
      rows={rows.filter((row) => showsInternal || !row.internal)}
      columns={PRODUCERS}
      tools={
        count > 0 && (
          <Check text={t("producers.internal", { count })} value={showsInternal} onChange={setShowsInternal} />
        )
      }
    />
  );
}

export function Subscriptions({ rows }: { rows: Subscription[] }) {
  return (
    <Table<Subscription>
      titled
      name="subscriptions"
      rows={rows}
      columns={[
        link("topic", "topic", (row) => row.topic),
        text("type", (row) => row.type, 90),
        text("expression", (row) => row.expression, 300),
      ]}
    />
  );
}

export const runningInfoButton = (client: Client) => (
  <Button kind="quiet" icon={Activity} label="runningInfo" onClick={() => openDialog(<Running of={client} />)} />
);

const QUEUES: Column<RunningInfo["queues"][number]>[] = [
  text("topic", (row) => row.topic, 160),
  text("queue", (row) => `${row.broker} / ${row.queueId}`),
  numeric("consumerOffset", (row) => row.commitOffset, 125),
  numeric("cached", (row) => row.cached),
  text("locked", (row) => yesNo(row.locked), 85),
  moment("lastPull", (row) => row.lastPull),
  moment("lastConsumed", (row) => row.lastConsume),
];
const RATES: Column<RunningInfo["rates"][number]>[] = [
  text("topic", (row) => row.topic, 160),
  numeric("pullRate", (row) => row.pullRate, 110),
  numeric("pullMs", (row) => row.pullMs, 110, duration),
  numeric("okRate", (row) => row.okRate, 110),
  numeric("failedRate", (row) => row.failedRate, 110),
  numeric("consumeMs", (row) => row.consumeMs, 130, duration),
];

function Running({ of: { group, clientId } }: { of: Client }) {
  const [stack, setStack] = useState(false);
  const params = { group, clientId, stack };
  return (
    <Dialog wide title="runningInfo">
      <div class="dialog-body stack">
        <Facts of={{ group, client: clientId }} />
        <Check text={t("stack")} value={stack} onChange={setStack} />
        <Loaded from={useOnce("client", params)}>
          {(info) => (
            <>
              {stack && (info.stack ? <Code text={info.stack} /> : <Notice tone="info">{t("stack.none")}</Notice>)}
              <Table titled name="queues" rows={info.queues} columns={QUEUES} />
              <Table titled name="throughput" rows={info.rates} columns={RATES} />
              <Subscriptions rows={info.subscriptions} />
              <PairTable name="properties" pairs={info.properties} />
            </>
          )}
        </Loaded>
        <Commands
          curl={[curl("client", { params })]}
          mqadmin={[mqadmin("consumerStatus", { g: group, i: clientId, s: stack ? null : undefined })]}
        />
      </div>
    </Dialog>
  );
}
