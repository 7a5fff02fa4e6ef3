// Dialogs for Protobuf descriptor sets, and for the body format of a topic.

import { Trash2, Upload } from "lucide";
import { useRef, useState } from "preact/hooks";
import { reason } from "../../api/client";
import { useLive } from "../../api/load";
import type { DescriptorSetInfo, TopicFormatRequest } from "../../api/types";
import { bytes } from "../../lib/format";
import { t } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { Button } from "../../ui/Button";
import { Code } from "../../ui/Code";
import { moment, numeric, text, type Column } from "../../ui/columns";
import { Dialog, openDialog } from "../../ui/Dialog";
import { Text } from "../../ui/form";
import { Loaded, Notice } from "../../ui/status";
import { Table } from "../../ui/Table";

/** The server's limit. */
const FILE_BYTES_MAX = 4 << 20;
const PROTOC = "protoc --include_imports --descriptor_set_out=orders.desc orders.proto";

const COLUMNS: Column<DescriptorSetInfo>[] = [
  text("name", (row) => row.name, 160),
  numeric("protobuf.types", (row) => row.messageTypes.length, 125),
  moment("descriptors.uploaded", (row) => row.time),
  text("user", (row) => row.user, 100),
];

export function TopicFormat(request: TopicFormatRequest) {
  const { topic, format, messageType } = request;
  return (
    <Action title={format ? "format.pin" : "format.unpin"} path="format/topic" bodies={[request]}>
      <Notice tone="info">
        {format
          ? t("format.pin.hint", { topic, format: messageType ?? t(`encoding.${format}`) })
          : t("format.unpin.hint", { topic })}
      </Notice>
    </Action>
  );
}

export function DescriptorSets() {
  const upload = (
    <Button
      kind="primary"
      icon={Upload}
      label="descriptors.upload"
      needs="fullAdmin"
      onClick={() => openDialog(<UploadDescriptors />)}
    />
  );
  const remove = ({ name }: DescriptorSetInfo) => (
    <Button
      kind="quiet"
      isDestructive
      icon={Trash2}
      label="delete"
      needs="fullAdmin"
      onClick={() => openDialog(<DeleteDescriptors name={name} />)}
    />
  );
  return (
    <Dialog wide title="descriptors">
      <div class="dialog-body stack">
        <Loaded from={useLive("formats")}>
          {({ descriptorSets }) => (
            <Table
              name="descriptors"
              empty="empty.descriptors"
              rows={descriptorSets}
              columns={COLUMNS}
              tools={upload}
              actions={remove}
            />
          )}
        </Loaded>
      </div>
    </Dialog>
  );
}

function UploadDescriptors() {
  const [name, setName] = useState("");
  const [{ body, label, problem }, setFile] = useState<{ body?: string; label?: string; problem?: string }>({});
  const chooser = useRef<HTMLInputElement>(null);
  async function read(file?: File) {
    if (!file) return setFile({});
    if (file.size > FILE_BYTES_MAX) throw new Error(t("file.tooLarge", { limit: bytes(FILE_BYTES_MAX) }));
    const data = new Uint8Array(await file.arrayBuffer());
    const binary = Array.from(data, (byte) => String.fromCharCode(byte)).join("");
    setFile({ body: btoa(binary), label: `${file.name} · ${bytes(file.size)}` });
    setName((typed) => typed || file.name);
  }
  return (
    <Action
      title="descriptors.upload"
      path="format/descriptors/save"
      bodies={body === undefined ? [] : [{ name, body }]}
    >
      <p>{t("descriptors.hint")}</p>
      <Code text={PROTOC} />
      <div class="row">
        <Button icon={Upload} label="file" onClick={() => chooser.current?.click()} />
        <small>{label}</small>
      </div>
      <input
        ref={chooser}
        hidden
        type="file"
        onChange={(event) =>
          void read(event.currentTarget.files?.[0]).catch((error) => setFile({ problem: reason(error) }))
        }
      />
      {problem && <Notice tone="bad">{problem}</Notice>}
      <Text label="name" hint="descriptors.name.hint" required value={name} onChange={setName} />
    </Action>
  );
}

const DeleteDescriptors = ({ name }: { name: string }) => (
  <Action
    title="descriptors.delete"
    verb="delete"
    path="format/descriptors/delete"
    bodies={[{ name }]}
    warning={t("descriptors.delete.warning", { name })}
  />
);
