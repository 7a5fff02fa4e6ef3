import { Pencil } from "lucide";
import { useState } from "preact/hooks";
import { get, post } from "../../api/client";
import { useLoad, useOnce, usePreview } from "../../api/load";
import type { BrokerDetail } from "../../api/types";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { Button } from "../../ui/Button";
import { mqadmin } from "../../ui/Code";
import { text } from "../../ui/columns";
import { openDialog } from "../../ui/Dialog";
import { Check, PairFields, Picker, useForm } from "../../ui/form";
import { Badge, Loaded, Notice, ServerErrors } from "../../ui/status";
import { Table } from "../../ui/Table";
import { brokerKey } from "./Brokers";

/** A broker's configuration, compared with the defaults or with another broker. */
export function BrokerConfig({ of: { broker, config, defaults } }: { of: BrokerDetail }) {
  const [view, bind] = useForm({ other: "", onlyDifferent: false });
  const others = useOnce("brokers").data?.rows.filter((row) => row.address !== broker.address && !row.rosterOnly) ?? [];
  const names = new Map(others.map((row) => [row.address, brokerKey(row)]));
  const other = useLoad(view.other, async (signal) =>
    view.other ? get("broker", { address: view.other }, signal) : undefined,
  );
  const base = view.other ? (other.data?.config ?? null) : defaults;
  const rows = Object.keys({ ...config, ...other.data?.config }).map((key) => {
    const [value, compared] = [config && config[key], base && base[key]];
    // A key that only RocketMQ has lacks a default to compare with.
    return { key, value, compared, differs: value !== compared && (!!view.other || compared !== undefined) };
  });
  return (
    <>
      {other.error && <Notice tone="bad">{other.error}</Notice>}
      <ServerErrors errors={other.data?.errors ?? []} />
      <Table<(typeof rows)[number]>
        name="config"
        rows={rows.filter((row) => row.differs || !view.onlyDifferent)}
        columns={[
          text("name", (row) => row.key, 280),
          text(
            "value",
            (row) => row.value,
            260,
            (row) => (row.differs ? <Badge tone="info">{row.value}</Badge> : row.value),
          ),
          text(view.other ? "otherBroker" : "default", (row) => row.compared, 240),
        ]}
        tools={
          <>
            <Picker
              aria-label={t("compare")}
              options={["", ...names.keys()]}
              name={(address) => t("compare.with", { name: names.get(address) ?? t("compare.defaults") })}
              {...bind("other")}
            />
            <Check text={t("onlyDifferent")} {...bind("onlyDifferent")} />
          </>
        }
        actions={(row) => (
          <Button
            kind="quiet"
            icon={Pencil}
            label="edit"
            needs="fullAdmin"
            onClick={() => openDialog(<EditConfig address={broker.address} pair={[row.key, row.value ?? ""]} />)}
          />
        )}
      />
    </>
  );
}

function EditConfig({ address, pair }: { address: string; pair: [string, string] }) {
  const [pairs, setPairs] = useState([pair]);
  const body = { address, changes: Object.fromEntries(pairs) };
  const preview = usePreview(body, () => post("broker/config", { ...body, dryRun: true }));
  return (
    <Action
      title="config.edit"
      verb="apply"
      path="broker/config"
      bodies={[body]}
      disabled={!preview.data?.rows.every((row) => !row.problem)}
      mqadmin={pairs.map(([k, v]) => mqadmin("updateBrokerConfig", { b: address, k, v }))}
      showsDetails
      outcomes={({ applied, remark, rows }) =>
        rows.map(({ key, problem }) => ({ target: key, ok: applied && !problem, detail: problem ?? remark ?? "" }))
      }
    >
      <PairFields label="changes" value={pairs} onChange={setPairs} />
      <Loaded from={preview}>
        {({ rows }) =>
          rows.map(({ key, from, to, problem }) => (
            <Notice tone={problem ? "bad" : "info"} title={t("dryRun", { address })}>
              {problem ?? `${key}: ${from ?? "–"} → ${to}`}
            </Notice>
          ))
        }
      </Loaded>
    </Action>
  );
}
