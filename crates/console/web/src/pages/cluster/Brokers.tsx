import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { useLive } from "../../api/load";
import type { Broker } from "../../api/types";
import { percent, versionNumbers } from "../../lib/format";
import { href } from "../../lib/router";
import { t } from "../../lib/texts";
import { Meter } from "../../ui/Bars";
import { badge, numeric, text, type Column } from "../../ui/columns";
import { Picker } from "../../ui/form";
import { Page } from "../../ui/layout";
import { Name } from "../../ui/Name";
import { Loaded } from "../../ui/status";
import { Table } from "../../ui/Table";
import { ForgetButton } from "./ForgetBroker";
import { ReplicaTable } from "./Replicas";
import { StandbyTable } from "./Standbys";

/** The disk usage ratio above which the dashboard warns. */
const DISK_WARNING = 0.75;

export const brokerKey = (broker: Broker) => `${broker.name}:${broker.id}`;

export function brokerRole({ id, isStandby, standby }: Broker) {
  if (standby?.state === "replaced" || standby?.state === "detaching") return t(`standby.${standby.state}`);
  if (isStandby) return t("replica.standby");
  return id === 0 ? t("master") : `${t("slave")} ${id}`;
}

function product({ version, raptormqVersion }: Broker) {
  if (raptormqVersion) return `RaptorMQ ${raptormqVersion}`;
  return version && `RocketMQ ${versionNumbers(version)}`;
}

const gauge = (ratio: number) => (
  <span class="gauge">
    <Meter ratio={ratio} tone={ratio > DISK_WARNING ? "bad" : undefined} />
    {percent(ratio)}
  </span>
);

const NAME: Column<Broker>[] = [
  text(
    "broker",
    (row) => row.name,
    125,
    (row) => <Name of={row.name} href={href("cluster", row.address)} />,
  ),
  badge("role", brokerRole, (row) => (row.id === 0 ? "info" : undefined), 90),
];
const STATE: Column<Broker>[] = [
  ...NAME,
  text("cluster", (row) => row.cluster, 115),
  text("address", (row) => row.address, 160),
  text("version", product, 130),
  numeric("inRate", (row) => row.inRate, 80),
  numeric("outRate", (row) => row.outRate, 80),
  text(
    "diskRatio",
    (row) => row.diskRatio,
    150,
    (row) => gauge(Number(row.diskRatio)),
  ),
];
const COUNTS: Column<Broker>[] = [
  ...NAME,
  ...(["inToday", "outToday", "inYesterday", "outYesterday"] as const).map((id) =>
    numeric(id, (row: Broker) => row[id], 180),
  ),
];

const forget = (row: Broker) => !row.registered && <ForgetButton quiet of={row} />;

interface TableProps {
  rows: Broker[];
  titled?: boolean;
  tools?: ComponentChildren;
  actions?: (row: Broker) => ComponentChildren;
}

export function BrokerTable(props: TableProps) {
  return <Table name="brokers" columns={STATE} empty="empty.brokers" {...props} />;
}

export function Brokers() {
  const [cluster, setCluster] = useState("");
  const groups = useLive("replicas").data?.rows ?? [];
  const isShown = (row: { cluster: string }) => !cluster || row.cluster === cluster;
  return (
    <Page title="cluster">
      <Loaded from={useLive("brokers")}>
        {({ rows }) => {
          const shown = rows.filter(isShown);
          const clusters = ["", ...new Set(rows.map((row) => row.cluster))];
          return (
            <>
              <BrokerTable
                rows={shown}
                actions={shown.some((row) => !row.registered) ? forget : undefined}
                tools={
                  <Picker
                    aria-label={t("cluster")}
                    options={clusters}
                    name={(name) => name || t("allClusters")}
                    value={cluster}
                    onChange={setCluster}
                  />
                }
              />
              <StandbyTable brokers={shown} />
              <ReplicaTable groups={groups.filter(isShown)} />
              <Table titled name="dailyCounts" rows={shown} columns={COUNTS} empty="empty.brokers" />
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}
