import type { Message } from "../../api/types";
import { bytes } from "../../lib/format";
import { t } from "../../lib/texts";
import { Badge } from "../../ui/status";
import { preview } from "./preview";

const PREVIEW_LENGTH = 300;

/** The start of a body, for lists. A body that is not UTF-8 text is marked, because its preview is not its content. */
export function BodyPreview({ of }: { of: Message }) {
  const format = of.readable?.text ? t(`encoding.${of.readable.format}`) : undefined;
  const mark = format ?? (of.encoding === "hex" && t("body.binary", { size: bytes(of.bodyBytes) }));
  return (
    <span class="body-preview">
      {mark && <Badge>{mark}</Badge>}
      <code class="two-lines">{preview(of).slice(0, PREVIEW_LENGTH)}</code>
    </span>
  );
}
