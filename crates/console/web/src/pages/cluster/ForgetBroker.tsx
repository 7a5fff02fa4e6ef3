import { Eraser } from "lucide";
import type { Broker } from "../../api/types";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { Button } from "../../ui/Button";
import { openDialog } from "../../ui/Dialog";
import { Facts } from "../../ui/layout";

interface Props {
  of: Broker;
  onDone?: () => void;
}

/** For a broker that is no longer registered. */
export function ForgetButton({ quiet, ...props }: Props & { quiet?: boolean }) {
  return (
    <Button
      kind={quiet ? "quiet" : undefined}
      icon={Eraser}
      label="forget"
      needs="fullAdmin"
      onClick={() => openDialog(<ForgetBroker {...props} />)}
    />
  );
}

function ForgetBroker({ of: { name, address }, onDone }: Props) {
  return (
    <Action
      title="forget"
      verb="forget.confirm"
      path="broker/forget"
      bodies={[{ address }]}
      showsDetails
      onDone={onDone}
    >
      <Facts of={{ broker: name, address }} />
      <p>{t("forget.hint")}</p>
    </Action>
  );
}
