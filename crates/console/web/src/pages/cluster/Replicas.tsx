// The members of each replica group, with their roles and replication lag.

import type { Replica, ReplicaGroup } from "../../api/types";
import { bytes } from "../../lib/format";
import { href } from "../../lib/router";
import { t } from "../../lib/texts";
import { text, type Column } from "../../ui/columns";
import { Badge, type Tone } from "../../ui/status";
import { Table } from "../../ui/Table";

type Row = Replica & { group: ReplicaGroup };

const isMaster = (row: Row) => row.id === 0;
const isElected = (group: ReplicaGroup) => group.dledger || group.controlled;
/** Lag is measured against a master that responds. */
const hasLag = (row: Row) => !isMaster(row) && row.state !== "missing";

function status({ state, inSync, learner }: Row): [text: string, tone?: Tone] {
  if (state !== "up") return [t(`replica.${state}`), "bad"];
  if (learner) return [t("replica.learner")];
  if (inSync === null) return [t("replica.up")];
  return inSync ? [t("inSync"), "good"] : [t("replica.outOfSync"), "warn"];
}

const COLUMNS: Column<Row>[] = [
  text("broker", (row) => row.group.name, 110),
  text(
    "role",
    (row) => (row.role ? t(`replica.${row.role}`) : ""),
    115,
    (row) => row.role && <Badge tone={isMaster(row) ? "info" : undefined}>{t(`replica.${row.role}`)}</Badge>,
  ),
  text(
    "status",
    (row) => status(row)[0],
    125,
    (row) => <Badge tone={status(row)[1]}>{status(row)[0]}</Badge>,
  ),
  { id: "replica.lag", value: (row) => (hasLag(row) ? row.lagBytes : undefined), width: 125, format: bytes },
  text(
    "address",
    (row) => row.address,
    180,
    (row) => (row.state === "missing" ? row.address : <a href={href("cluster", row.address)}>{row.address}</a>),
  ),
  text("replica.id", (row) => row.peer ?? row.id ?? undefined, 100),
  text("epoch", (row) => (isElected(row.group) && isMaster(row) ? row.group.epoch : undefined), 120),
];

/** Shows nothing if no broker is replicated. */
export function ReplicaTable({ groups }: { groups: ReplicaGroup[] }) {
  const replicated = groups.filter((group) => isElected(group) || group.members.some((member) => member.id !== 0));
  const rows = replicated.flatMap((group) => group.members.map((member) => ({ ...member, group })));
  return rows.length ? <Table titled name="replicas" rows={rows} columns={COLUMNS} /> : null;
}
