import { useState } from "preact/hooks";
import type { MessageType, Topic, TopicDetail } from "../../api/types";
import { go, href } from "../../lib/router";
import { t, word } from "../../lib/texts";
import { Action } from "../../ui/Action";
import { mqadmin } from "../../ui/Code";
import { text, total } from "../../ui/columns";
import { Integer, Select, Text, useForm } from "../../ui/form";
import { Table } from "../../ui/Table";
import { useTargets } from "../../ui/targets";
import { typeName } from "../../ui/typeFilter";

const TYPES: MessageType[] = ["NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "LITE", "MIXED", "UNSPECIFIED"];
const EXPIRATION_MINUTES_MAX = 43_200;

export const permName = (perm: number) => `${word("perm", String(perm & 6))} (${perm})`;

/** Creates a topic, or updates it on the brokers in `at`. */
export function SaveTopic({ topic = "", at }: { topic?: string; at?: TopicDetail["brokers"] }) {
  const { readQueues = 8, writeQueues = 8, perm = 6, order, messageType } = at?.[0] ?? {};
  const initialType = messageType ?? (at ? "UNSPECIFIED" : "NORMAL");
  const [form, bind] = useForm({
    topic,
    readQueues,
    writeQueues,
    perm,
    order: order ?? undefined,
    messageType: initialType,
  });
  const [minutes, setMinutes] = useState(at?.[0]?.liteExpirationMinutes ?? 0);
  const liteExpirationMinutes = form.messageType === "LITE" ? minutes : undefined;
  const targets = useTargets(at?.map((row) => row.broker));
  const newType = at && !messageType && form.messageType === initialType ? undefined : form.messageType;
  const shrinks = at?.some((row) => row.readQueues > form.readQueues);
  const isWritable = (form.perm & 2) !== 0;
  const warning = isWritable && form.readQueues < form.writeQueues ? "topic.strands" : shrinks && "topic.shrinks";
  return (
    <Action
      title={at ? "topic.edit" : "topic.create"}
      verb={at ? "save" : "create"}
      path="topic/save"
      bodies={targets.bodies({ ...form, messageType: newType, liteExpirationMinutes })}
      warning={warning ? t(warning, { count: form.readQueues }) : undefined}
      mqadmin={targets.mqadmin("updateTopic", {
        t: form.topic,
        r: form.readQueues,
        w: form.writeQueues,
        p: form.perm,
        o: form.order,
        a: newType && `+message.type=${newType}${newType === "LITE" ? `,+lite.topic.expiration=${minutes}` : ""}`,
      })}
    >
      <Text label="name" hint={at ? undefined : "name.hint"} required disabled={!!at} {...bind("topic")} />
      <Select
        label="messageType"
        hint={`type.${form.messageType}.hint`}
        options={TYPES}
        name={typeName}
        {...bind("messageType")}
      />
      {form.messageType === "LITE" && (
        <Integer
          label="lite.expirationMinutes"
          hint="lite.expiration.hint"
          max={EXPIRATION_MINUTES_MAX}
          value={minutes}
          onChange={setMinutes}
        />
      )}
      <div class="fields">
        <Integer label="writeQueues" {...bind("writeQueues")} />
        <Integer label="readQueues" {...bind("readQueues")} />
        <Select label="perm" options={[6, 4, 2, 0]} name={permName} {...bind("perm")} />
      </div>
      {targets.fields}
    </Action>
  );
}

export function DeleteTopics({ topics }: { topics: Topic[] }) {
  const names = topics.map((topic) => topic.name);
  const targets = useTargets([...new Set(topics.flatMap((topic) => topic.brokers))]);
  return (
    <Action
      title="topic.delete"
      verb="delete"
      path="topic/delete"
      bodies={targets.bodies({ topics: names })}
      warning={t("topic.delete.warning", { count: names.length, brokers: targets.names })}
      mqadmin={targets.wholeClusters.flatMap((c) => names.map((name) => mqadmin("deleteTopic", { c, t: name })))}
      onDone={() => go(href("topic"))}
    >
      <Table<Topic>
        titled
        name="topics"
        rows={topics}
        columns={[text("topic", (row) => row.name, 260), total("messages", "messages"), total("lag", "lag")]}
      />
      {targets.fields}
    </Action>
  );
}
