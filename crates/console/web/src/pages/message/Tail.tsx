import { Pause, Play, Square } from "lucide";
import { useState } from "preact/hooks";
import type { Message } from "../../api/types";
import { route } from "../../lib/router";
import { t } from "../../lib/texts";
import { Button } from "../../ui/Button";
import { Form, Integer, Text, useForm } from "../../ui/form";
import { Badge, Loaded, Notice } from "../../ui/status";
import { MessageTable } from "./MessageTable";
import { CONDITION_EXAMPLE, TopicField } from "./SearchForm";
import { useMessages } from "./stream";

/** Shows messages as they arrive. Without `topic`, the form has a topic field. */
export function Tail({ topic }: { topic?: string }) {
  const [form, bind] = useForm({ topic: topic ?? route.value.params.topic ?? "", filter: "", rate: 50 });
  const { found, start, stop } = useMessages("tail");
  // Pausing freezes only the table; the tail continues to read.
  const [frozen, freeze] = useState<Message[]>();
  const { progress, failure } = found;
  const isRunning = found.state === "running";
  const rows = frozen ?? found.messages;
  function toggle() {
    freeze(undefined);
    return isRunning ? stop() : start(form);
  }
  const tools = progress && (
    <>
      {isRunning && (
        <>
          <Button
            icon={frozen ? Play : Pause}
            label={frozen ? "resume" : "pause"}
            onClick={() => freeze(frozen ? undefined : rows)}
          />
          <Badge tone={frozen ? "warn" : "good"}>{t(frozen ? "tail.paused" : "tail.live")}</Badge>
        </>
      )}
      <small>
        {t("tail.counts", { scanned: progress.scanned, matched: progress.matched, dropped: progress.dropped })}
      </small>
    </>
  );
  return (
    <>
      <Form class="card padded query" onSubmit={toggle}>
        {!topic && <TopicField disabled={isRunning} {...bind("topic")} />}
        <Text label="condition" example={CONDITION_EXAMPLE} disabled={isRunning} {...bind("filter")} />
        <Integer label="tail.rate" min={1} disabled={isRunning} {...bind("rate")} />
        <Button kind="primary" icon={isRunning ? Square : Play} label={isRunning ? "stop" : "start"} />
      </Form>
      {failure && <Notice tone="bad">{failure}</Notice>}
      <Loaded from={{ data: found }}>
        {() => (
          <MessageTable
            topic={rows[0]?.topic ?? ""}
            rows={rows}
            tools={tools}
            empty={isRunning ? "tail.waiting" : "tail.begin"}
          />
        )}
      </Loaded>
    </>
  );
}
