// Grants and revokes the ACL 2.0 permissions that a producer or a consumer needs.

import { KeyRound } from "lucide";
import { useOnce } from "../../api/load";
import type { AclUser, GrantRoleRequest } from "../../api/types";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { Check, entries, Select, Text, useForm } from "../../ui/form";
import { useTargets } from "../../ui/targets";
import type { Scope } from "./scope";

const TRACE_TOPIC = "RMQ_SYS_TRACE_TOPIC";

interface RoleForm extends Record<"username" | "topics" | "group" | "sourceIps" | "traceTopic", string> {
  change: "grant" | "revoke";
  role: GrantRoleRequest["role"];
  reply: boolean;
}

type Props = Scope & { users: AclUser[] };

export function RoleButton(props: Props) {
  return <Button icon={KeyRound} label="clientRole" onClick={() => openDialog(<ChangeRole {...props} />)} />;
}

function ChangeRole({ brokers, users }: Props) {
  const [form, bind] = useForm<RoleForm>({
    change: "grant",
    username: "",
    role: "producer",
    topics: "",
    group: "",
    sourceIps: "",
    traceTopic: TRACE_TOPIC,
    reply: false,
  });
  const targets = useTargets(brokers);
  const topicNames = useOnce("topics").data?.rows.map((row) => row.name);
  const groupNames = useOnce("groups").data?.rows.map((row) => row.name);
  const [isGrant, isConsumer] = [form.change === "grant", form.role === "consumer"];
  const traceTopic = form.traceTopic.trim();
  const role: GrantRoleRequest = {
    username: form.username,
    role: form.role,
    topics: entries(form.topics),
    group: (isConsumer && form.group.trim()) || undefined,
    traceTopic: traceTopic && traceTopic !== TRACE_TOPIC ? traceTopic : undefined,
    ...(isGrant && { sourceIps: entries(form.sourceIps), trace: !!traceTopic, reply: isConsumer && form.reply }),
  };
  const options = {
    u: role.username,
    r: role.role,
    t: role.topics.join(),
    g: role.group,
    i: role.sourceIps?.join(),
    "-traceTopic": role.traceTopic,
    "-noTrace": role.trace === false ? null : undefined,
    "-reply": role.reply ? null : undefined,
  };
  return (
    <Action
      showsDetails
      title="clientRole"
      verb={`clientRole.${form.change}`}
      path={`acl/role/${form.change}`}
      bodies={targets.bodiesWithClusters(role)}
      mqadmin={targets.mqadmin(`${form.change}Role`, options)}
      warning={isGrant ? undefined : t("clientRole.revoke.warning")}
    >
      <div class="fields">
        <Select
          label="action"
          options={["grant", "revoke"]}
          name={(name) => t(`clientRole.${name}`)}
          {...bind("change")}
        />
        <Select
          label="role"
          options={["producer", "consumer"]}
          name={(name) => t(`clientRole.${name}`)}
          {...bind("role")}
        />
        <Text label="user" required suggestions={users.map((user) => user.username)} {...bind("username")} />
      </div>
      <div class="fields">
        <Text
          label="topics"
          hint="clientRole.topics.hint"
          required={isGrant || !role.group}
          suggestions={topicNames}
          {...bind("topics")}
        />
        {isConsumer && (
          <Text
            label="group"
            hint={isGrant ? "clientRole.group.hint" : "clientRole.group.keep"}
            required={isGrant}
            suggestions={groupNames}
            {...bind("group")}
          />
        )}
      </div>
      <div class="fields">
        <Text label="traceTopic" hint={isGrant ? "clientRole.trace.hint" : undefined} {...bind("traceTopic")} />
        {isGrant && <Text label="sourceIps" example="192.0.2.0/24, 192.0.2.7" {...bind("sourceIps")} />}
      </div>
      {isGrant && isConsumer && <Check text={t("clientRole.reply")} {...bind("reply")} />}
      {targets.fields}
    </Action>
  );
}
