import { t } from "../lib/texts";
import { Notice } from "./status";

/** Warns that these brokers store policies without checking them. */
export function Unenforced({ brokers }: { brokers: string[] }) {
  if (brokers.length === 0) return null;
  return (
    <Notice tone="warn" title={t("acl.unenforced", { brokers: brokers.join(", ") })}>
      {t("acl.unenforced.hint")}
    </Notice>
  );
}
