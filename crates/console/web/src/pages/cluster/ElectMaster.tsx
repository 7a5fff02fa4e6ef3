import type { ControlledGroup, ControlledReplica } from "../../api/types";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { mqadmin } from "../../ui/Code";
import { Facts } from "../../ui/layout";

interface Props {
  controller: string;
  group: ControlledGroup;
  replica: ControlledReplica;
  /** Whether the master acknowledges messages that other members of the sync state set may lack. */
  mayLose: boolean;
}

const described = (replica?: ControlledReplica) =>
  replica ? t("elect.replica", { id: replica.id, address: replica.address }) : "";

export function ElectMaster({ controller, group, replica, mayLose }: Props) {
  return (
    <Action
      title="elect"
      verb="elect.confirm"
      path="controller/elect"
      bodies={[{ broker: group.name, id: replica.id, controller }]}
      mqadmin={[mqadmin("electMaster", { a: controller, c: group.cluster, bn: group.name, b: replica.id })]}
      warning={mayLose ? t("elect.warning") : undefined}
    >
      <Facts
        of={{
          broker: group.name,
          "election.from": described(group.replicas.find(({ id }) => id === group.masterId)),
          "election.to": described(replica),
        }}
      />
      <p>{t("elect.hint")}</p>
    </Action>
  );
}
