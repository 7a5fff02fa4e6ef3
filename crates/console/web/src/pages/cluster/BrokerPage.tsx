import { Lock } from "lucide";
import { useLive } from "../../api/load";
import type { BrokerDetail, TieredStorage } from "../../api/types";
import { bytes, count, duration, release, time, versionNumbers, yesNo } from "../../lib/format";
import { go, href } from "../../lib/router";
import { t } from "../../lib/texts";
import { Bars } from "../../ui/Bars";
import { Button } from "../../ui/Button";
import { Chart, RangePicker, useSeries } from "../../ui/Chart";
import { badge, numeric, text } from "../../ui/columns";
import { openDialog } from "../../ui/Dialog";
import { Histogram, Sizes } from "../../ui/Histogram";
import { Card, Facts, Page, Tabs } from "../../ui/layout";
import { NumberValue, Loaded, Notice, UnknownValue } from "../../ui/status";
import { PairTable, Table } from "../../ui/Table";
import { permName } from "../topic/dialogs";
import { BrokerConfig } from "./BrokerConfig";
import { brokerKey, brokerRole } from "./Brokers";
import { ForgetButton } from "./ForgetBroker";
import { ReplicaTable } from "./Replicas";
import { StandbyDetail } from "./Standbys";
import { WritePermission } from "./WritePermission";

export function BrokerPage({ name: address }: { name: string }) {
  const load = useLive("broker", { address });
  const broker = load.data?.broker;
  const forget = broker?.registered === false && <ForgetButton of={broker} onDone={() => go(href("cluster"))} />;
  const edit = () => load.data && openDialog(<WritePermission of={load.data} />);
  const permit = broker?.registered && <Button icon={Lock} label="writePerm" needs="fullAdmin" onClick={edit} />;
  return (
    <Page title="cluster" name={broker?.name} actions={forget || permit}>
      <Loaded from={load}>
        {(detail) => (
          <Tabs
            of={{
              overview: <Summary of={detail} />,
              status: <PairTable name="status" pairs={detail.runtime} />,
              config: <BrokerConfig of={detail} />,
            }}
          />
        )}
      </Loaded>
    </Page>
  );
}

function Summary({ of }: { of: BrokerDetail }) {
  const { broker, ha, disk, tier, pools, runtime, sizes, permission, routePermission } = of;
  const series = useSeries("broker", brokerKey(broker));
  const groups = useLive("replicas").data?.rows.filter((group) => group.name === broker.name) ?? [];
  const parts = ["totalBytes", "freeBytes", "commitLogBytes", "consumeQueueBytes", "indexBytes"] as const;
  const isControlled = groups[0]?.controlled;
  // A member of a controller's set need not be connected.
  const slaves: { address: string; inSync: boolean | null }[] = (isControlled ? groups[0]?.members : ha?.slaves) ?? [];
  const inSync = slaves.filter((slave) => slave.inSync).map((slave) => slave.address);
  return (
    <>
      <div class="columns">
        <Card title="broker">
          <Facts
            of={{
              cluster: broker.cluster,
              address: broker.address,
              rocketmqVersion: broker.version === null ? <UnknownValue /> : versionNumbers(broker.version),
              ...(broker.raptormqVersion && {
                raptormqVersion: release(broker.raptormqVersion, broker.raptormqCommit),
              }),
              started: <NumberValue value={broker.bootTime} format={time} />,
              role: brokerRole(broker),
              "perm.routes": <NumberValue value={routePermission} format={permName} />,
              "perm.configured": <NumberValue value={permission} format={permName} />,
              ...(broker.id === 0
                ? { syncStateSet: ha ? [broker.address, ...inSync].join(", ") : <UnknownValue /> }
                : !broker.isStandby && { master: ha?.masterAddress ?? <UnknownValue /> }),
              epoch: ha ? (ha.epoch ?? groups[0]?.epoch ?? "") : <UnknownValue />,
            }}
          />
        </Card>
        <Card title="disk">
          <Bars format={bytes} of={parts.map((part) => ({ name: t(`disk.${part}`), value: disk[part] }))} />
        </Card>
      </div>
      {broker.standby && <StandbyDetail of={broker.standby} />}
      {tier && <Tier of={tier} />}
      {runtime && (
        <div class="columns">
          <Appends status={runtime} />
          <Histogram title="histogram.latency" of={latencies(runtime)} empty="histogram.noSends" />
          <Sizes of={sizes} />
          {runtime.dedupEntries && <Deduplication status={runtime} />}
        </div>
      )}
      <ReplicaTable groups={groups} />
      <RangePicker />
      <div class="columns">
        <Card title="throughput">
          <Chart series={series} lines={["inRate", "outRate"]} />
        </Card>
        <Card title="diskRatio">
          <Chart series={series} lines={["diskRatio"]} />
        </Card>
      </div>
      <div class="columns">
        <Table<(typeof pools)[number]>
          titled
          name="pools"
          rows={pools}
          columns={[
            text("name", (row) => row.name),
            numeric("waiting", (row) => row.size),
            numeric("capacity", (row) => row.capacity),
            numeric("longestWait", (row) => row.waitMs, 120, duration),
          ]}
        />
        {ha?.master && (
          <Table<(typeof ha.slaves)[number]>
            titled
            name="slaves"
            empty="empty.slaves"
            rows={ha.slaves}
            columns={[
              text("address", (row) => row.address, 170),
              badge(
                "status",
                (row) => t(row.inSync ? "inSync" : isControlled ? "replica.outOfSync" : "behind"),
                (row) => (row.inSync ? "good" : "warn"),
              ),
              numeric("lag", (row) => row.lagBytes, 100, bytes),
            ]}
          />
        )}
      </div>
    </>
  );
}

type Status = NonNullable<BrokerDetail["runtime"]>;

/** Parses `[<=0ms]:12 [0~10ms]:3 ...`, which RocketMQ's brokers report too. */
const latencies = (status: Status) =>
  [...(status.putMessageDistributeTime ?? "").matchAll(/\[(.+?)\]:(\d+)/g)].map(
    ([, range = "", value]): [string, number] => [
      range
        .replace("<=0ms", "<1ms")
        .replace(/^0~/, "1~")
        .replace(/(.+)~$/, ">$1")
        .replace("~", "–")
        .replace(/(m?s)\b/g, " $1"),
      Number(value),
    ],
  );

function Appends({ status }: { status: Status }) {
  const number = (key: string, format: (value: number) => string) => {
    const value = Number(status[key]);
    return <NumberValue value={Number.isNaN(value) ? null : value} format={format} />;
  };
  const milliseconds = (value: number) => t("unit.ms", { n: count(value) });
  return (
    <Card title="appends">
      <Facts
        of={{
          "appends.p99": number("putLatency99", milliseconds),
          "appends.p999": number("putLatency999", milliseconds),
          "appends.size": number("putMessageAverageSize", bytes),
        }}
      />
    </Card>
  );
}

function Deduplication({ status }: { status: Status }) {
  const number = (key: string) => count(Number(status[key] ?? 0));
  return (
    <Card title="dedup">
      <Facts
        of={{
          "dedup.duplicates": number("dedupDuplicates"),
          "dedup.entries": `${number("dedupEntries")} / ${number("dedupMaxEntries")}`,
          "dedup.evicted": number("dedupEvictedEarly"),
        }}
      />
    </Card>
  );
}

function Tier({ of: tier }: { of: TieredStorage }) {
  const error = tier.failure ?? tier.outage;
  return (
    <>
      {error && <Notice tone={tier.failure ? "bad" : "warn"}>{error}</Notice>}
      <Card title="tier">
        <Facts
          of={{
            "tier.url": tier.url,
            "tier.uploader": yesNo(tier.uploader),
            "tier.bytes": bytes(tier.bytes),
            "tier.segments": count(tier.segments),
            "tier.lag": `${bytes(tier.lagBytes)} (${duration(tier.lagMs)})`,
            "tier.errors": count(tier.errors),
          }}
        />
      </Card>
    </>
  );
}
