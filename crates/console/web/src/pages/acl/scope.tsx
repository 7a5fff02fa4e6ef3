// Components that the access control tabs share.

import { Pencil, Trash2 } from "lucide";
import type { ComponentChildren } from "preact";
import type { PostRequests, PostResponses } from "../../api/types";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { Button } from "../../ui/Button";
import { mqadmin } from "../../ui/Code";
import { openDialog } from "../../ui/Dialog";
import { useTargets } from "../../ui/targets";

/** The brokers that are preselected for a change: the cluster of the displayed broker. */
export interface Scope {
  brokers: string[];
}

export function RowActions({ edit, remove }: Record<"edit" | "remove", ComponentChildren>) {
  return (
    <>
      <Button kind="quiet" icon={Pencil} label="edit" onClick={() => openDialog(edit)} />
      <Button kind="quiet" isDestructive icon={Trash2} label="delete" onClick={() => openDialog(remove)} />
    </>
  );
}

interface RemoveProps<Path extends keyof PostResponses> extends Scope {
  name: string;
  path: Path;
  body: PostRequests[Path];
  command: Parameters<typeof mqadmin>;
}

export function Remove<Path extends keyof PostResponses>({ brokers, name, path, body, command }: RemoveProps<Path>) {
  const targets = useTargets(brokers);
  return (
    <Action
      showsDetails
      title="delete"
      verb="delete"
      path={path}
      bodies={targets.bodiesWithClusters(body)}
      mqadmin={targets.mqadmin(...command)}
      warning={t("acl.delete.warning", { name, brokers: targets.names })}
    >
      {targets.fields}
    </Action>
  );
}
