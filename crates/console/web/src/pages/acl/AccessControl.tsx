import { Copy, ShieldOff } from "lucide";
import { nameServer, session } from "../../api/client";
import { useLive, useOnce } from "../../api/load";
import { go, here, route } from "../../lib/router";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { Picker, Select, useForm } from "../../ui/form";
import { Page, Tabs } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/status";
import { useTargets } from "../../ui/targets";
import { Unenforced } from "../../ui/Unenforced";
import { Accounts, WhiteList } from "./accounts";
import { CheckAccess, Policies } from "./policies";
import type { Scope } from "./scope";
import { AclUsers } from "./users";

export function AccessControl() {
  const load = useLive("brokers");
  const all = load.data?.rows.filter((row) => !row.rosterOnly) ?? [];
  const clusters = new Map(all.map((row) => [row.name, row.cluster]));
  const broker = route.value.params.scope ?? all[0]?.name;
  if (!load.data || !broker)
    return (
      <Page title="acl">
        <Loaded from={load}>{() => <Empty text="empty.brokers" />}</Loaded>
      </Page>
    );
  const names = [...clusters.keys()];
  const actions = (
    <>
      <Picker
        aria-label={t("broker")}
        options={names}
        name={(name) => `${clusters.get(name) ?? "?"} / ${name}`}
        value={broker}
        onChange={(scope) => go(here({ scope }))}
      />
      <Button icon={Copy} label="acl.copy" onClick={() => openDialog(<CopyRules broker={broker} />)} />
    </>
  );
  return (
    <Page title="acl" actions={actions}>
      <Rules broker={broker} brokers={names.filter((name) => clusters.get(name) === clusters.get(broker))} />
    </Page>
  );
}

function Rules({ broker, brokers }: Scope & { broker: string }) {
  const { data, error } = useLive("acl", { broker });
  // A broker returns this error if access control is disabled.
  const errors = data?.errors.filter(({ cause }) => !cause.includes("REQUEST_CODE_NOT_SUPPORTED"));
  return (
    <Loaded from={{ data: data && { ...data, errors }, error }}>
      {({ v1, v2 }) =>
        v1 || v2 ? (
          <>
            {v2 && !v2.enforced && <Unenforced brokers={[broker]} />}
            <Tabs
              of={{
                users: v2 && <AclUsers rows={v2.users} brokers={brokers} />,
                policies: v2 && <Policies rows={v2.policies} users={v2.users} brokers={brokers} />,
                check: v2 && <CheckAccess broker={broker} users={v2.users} />,
                accounts: v1 && <Accounts rows={v1.accounts} brokers={brokers} />,
                whiteList: v1 && <WhiteList rows={v1.whiteList} brokers={brokers} />,
              }}
            />
          </>
        ) : (
          <div class="card">
            <Empty icon={ShieldOff} text="acl.off" />
          </div>
        )
      }
    </Loaded>
  );
}

function CopyRules({ broker }: { broker: string }) {
  const [form, bind] = useForm({ fromNs: nameServer(), fromBroker: broker });
  const sources = useOnce("brokers", { ns: form.fromNs }).data?.rows.map((row) => row.name);
  const targets = useTargets([]);
  return (
    <Action
      reports
      title="acl.copy"
      verb="copy"
      path="acl/copy"
      bodies={targets.bodies(form)}
      warning={t("acl.copy.warning", { from: form.fromBroker, brokers: targets.names || "…" })}
    >
      <div class="fields">
        <Select label="acl.copy.ns" options={session.value?.nameServers ?? []} {...bind("fromNs")} />
        <Select label="acl.copy.broker" options={[...new Set(sources)]} {...bind("fromBroker")} />
      </div>
      {targets.fields}
    </Action>
  );
}
