// What `raptormq standby status` shows: of all standbys as a table, and of one in detail.

import type { Broker, DifferingSetting, Standby } from "../../api/types";
import { bytes, duration } from "../../lib/format";
import { href } from "../../lib/router";
import { t } from "../../lib/texts";
import { badge, numeric, text, type Column } from "../../ui/columns";
import { Card, Facts } from "../../ui/layout";
import { Notice, NumberValue, UnknownValue } from "../../ui/status";
import { Table } from "../../ui/Table";

type Row = Standby & { broker: Broker };

const status = ({ problem }: Standby) => t(problem === null ? "standby.following" : "standby.notReady");

const COLUMNS: Column<Row>[] = [
  text("broker", (row) => row.broker.name, 110),
  text(
    "address",
    (row) => row.broker.address,
    160,
    ({ broker }) => <a href={href("cluster", broker.address)}>{broker.address}</a>,
  ),
  badge("status", status, (row) => (row.problem === null ? "good" : "warn")),
  text("standby.source", (row) => row.source, 160),
  numeric("standby.lagTime", (row) => row.lagMs, 100, duration),
  numeric("standby.lagBytes", (row) => row.lagBytes, 100, bytes),
  numeric("standby.offsetsAge", (row) => row.offsetsAgeMs, 120, duration),
  numeric("standby.differences", (row) => row.differences.length, 140),
];

const DIFFERENCES: Column<DifferingSetting>[] = [
  text("name", (row) => row.key, 200),
  text("standby.atStandby", (row) => row.standby),
  text("standby.atSource", (row) => row.source),
];

/** Shows nothing if no standby responds. */
export function StandbyTable({ brokers }: { brokers: Broker[] }) {
  const rows = brokers.flatMap((broker) => (broker.isStandby && broker.standby ? [{ ...broker.standby, broker }] : []));
  return rows.length ? <Table titled name="standbys" rows={rows} columns={COLUMNS} /> : null;
}

export function StandbyDetail({ of: standby }: { of: Standby }) {
  if (standby.state === "detached") return <Notice tone="info">{t("standby.detachedHint")}</Notice>;
  return (
    <>
      {standby.problem !== null && <Notice tone="warn">{standby.problem}</Notice>}
      <div class="columns">
        <Card title="replica.standby">
          <Facts
            of={{
              status: status(standby),
              "standby.source": standby.source ?? <UnknownValue />,
              "standby.lagTime": <NumberValue value={standby.lagMs} format={duration} />,
              "standby.lagBytes": <NumberValue value={standby.lagBytes} format={bytes} />,
              "standby.offsetsAge": <NumberValue value={standby.offsetsAgeMs} format={duration} />,
              "standby.retention": <NumberValue value={standby.sourceRetentionMs} format={duration} />,
            }}
          />
        </Card>
        {standby.differences.length > 0 && (
          <Table titled name="standby.differences" rows={standby.differences} columns={DIFFERENCES} />
        )}
      </div>
    </>
  );
}
