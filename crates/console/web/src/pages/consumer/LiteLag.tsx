// A lite group's lag, and the lite topics that it is furthest behind in.

import { useLive } from "../../api/load";
import type { LiteTopicLag } from "../../api/types";
import { seconds } from "../../lib/format";
import { numeric, text, type Column } from "../../ui/columns";
import { Stat } from "../../ui/layout";
import { Loaded } from "../../ui/status";
import { Table } from "../../ui/Table";

const COLUMNS: Column<LiteTopicLag>[] = [
  text("liteTopic", (row) => row.liteTopic, 220),
  text("broker", (row) => row.broker),
  numeric("lag", (row) => row.lag),
  numeric("lagSeconds", (row) => row.lagSeconds, 120, seconds),
];

export function LiteLag({ group }: { group: string }) {
  return (
    <Loaded from={useLive("group/lite", { group })}>
      {({ lag, lagSeconds, rows }) => (
        <>
          <dl class="stats">
            <Stat label="lag" value={lag} />
            <Stat label="lagSeconds" value={lagSeconds} format={seconds} />
          </dl>
          <Table titled name="lite.mostLag" empty="empty.liteLag" rows={rows} columns={COLUMNS} />
        </>
      )}
    </Loaded>
  );
}
