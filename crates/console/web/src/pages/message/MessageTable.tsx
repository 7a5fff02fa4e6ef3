import { Redo2 } from "lucide";
import type { ComponentChildren } from "preact";
import { postRaw } from "../../api/client";
import type { ExportFormat, Message } from "../../api/types";
import { download } from "../../lib/export";
import type { TextKey } from "../../lib/texts";
import { Button } from "../../ui/Button";
import { numeric, moment, text, type Column } from "../../ui/columns";
import { openDialog } from "../../ui/Dialog";
import { toastError } from "../../ui/status";
import { Table, type Exporter } from "../../ui/Table";
import { MessageDialog } from "./MessageView";
import { deadLetterGroup, originalTopic, locationLabel, locationOf } from "./location";
import { preview } from "./preview";
import { ResendMessages } from "./resend";

const ID: Column<Message> = text(
  "messageId",
  (row) => row.id,
  135,
  (row) => (
    <button type="button" class="link mono" onClick={() => openDialog(<MessageDialog at={row} />)}>
      …{row.id.slice(-12)}
    </button>
  ),
);
const STORED: Column<Message> = moment("stored", (row) => row.storeTime);
const CONTENT: Column<Message>[] = [
  text("tag", (row) => row.tag, 90),
  text("keys", (row) => row.keys, 125),
  text("body", preview, 240, (row) => <code class="two-lines">{preview(row).slice(0, 200)}</code>),
];
const PLAIN = [ID, STORED, ...CONTENT, text<Message>("place", locationLabel, 170)];
export const DEAD_COLUMNS = [
  ID,
  STORED,
  text("originalTopic", originalTopic),
  numeric<Message>("attempts", (row) => row.attempts),
  ...CONTENT,
];

/** The server generates these files, because the rows contain only the start of each body. */
export const messageExporter: Exporter<Message> = {
  formats: ["csv", "json", "ndjson", "xlsx"] satisfies ExportFormat[],
  save: (rows, format) =>
    void postRaw("messages/export", { messages: rows.map(locationOf), format: format as ExportFormat, readable: true })
      .then(async (file) => download(`messages.${format}`, await file.blob()))
      .catch(toastError),
};

export function MessageTable({
  topic,
  ...props
}: {
  topic: string;
  rows: Message[];
  empty: TextKey;
  tools: ComponentChildren;
}) {
  const group = deadLetterGroup(topic);
  const actions = (rows: Message[]) =>
    group && (
      <Button
        kind="primary"
        icon={Redo2}
        label="resend"
        needs="operator"
        onClick={() => openDialog(<ResendMessages group={group} messages={rows} />)}
      />
    );
  return (
    <Table
      name="messages"
      columns={group ? DEAD_COLUMNS : PLAIN}
      bulk={{ key: locationLabel, actions }}
      exporter={messageExporter}
      {...props}
    />
  );
}
