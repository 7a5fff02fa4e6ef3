// Message search. The criteria are in the URL, so a link repeats the search.

import { Search } from "lucide";
import { useLayoutEffect, useState } from "preact/hooks";
import { go, here, query, route, type Params } from "../../lib/router";
import { t } from "../../lib/texts";
import { Button } from "../../ui/Button";
import { Commands, curl } from "../../ui/Code";
import { Page, Tabs } from "../../ui/layout";
import { Badge, Empty, Loaded, Notice, Spinner } from "../../ui/status";
import { SendButton } from "./dialogs";
import { findHref, FindResults } from "./Find";
import { MessageTable } from "./MessageTable";
import { SearchForm } from "./SearchForm";
import { useMessages } from "./stream";
import { Tail } from "./Tail";

export function Messages() {
  return (
    <Page title="messages" actions={<SendButton topic={route.value.params.topic} />}>
      <Tabs of={{ search: <MessageSearch />, tail: <Tail /> }} />
    </Page>
  );
}

/** Without `topic`, the form has a topic field, and can also look up a message in all topics. */
export function MessageSearch({ topic }: { topic?: string }) {
  const { from, to, key, id, broker, queueId, offset, filter, order, topic: named = "" } = route.value.params;
  const params = { topic: topic ?? named, from, to, key, id, broker, queueId, offset, filter, order };
  const text = topic ? undefined : route.value.params.query;
  const subject = query({ ...params, text });

  const [round, setRound] = useState(0);
  function search(changes: Params) {
    go(here(changes));
    setRound(round + 1);
  }

  function results() {
    if (text) return <FindResults key={round + subject} text={text} topic={params.topic || undefined} />;
    if (params.topic) return <Results key={round + subject} params={params} />;
    return (
      <div class="card">
        <Empty icon={Search} text={filter ? "search.chooseTopic" : "search.begin"} />
      </div>
    );
  }

  return (
    <>
      <SearchForm key={subject} hasTopicField={!topic} onSearch={search} />
      {results()}
    </>
  );
}

export function Results({ params }: { params: Params & { topic: string } }) {
  const { found, start, stop } = useMessages("search");
  const { state, progress, cursor, messages, failure } = found;
  useLayoutEffect(() => void start(params), []);
  const lookedUp = params.key ?? params.id;
  const tools = (
    <>
      {state === "running" && (
        <>
          <Spinner />
          <Button label="cancel" onClick={stop} />
        </>
      )}
      {state === "stopped" && <Badge tone="warn">{t("search.stopped")}</Badge>}
      {progress && (
        <small>
          {t(progress.total === null ? "scanned" : "scanned.of", {
            count: progress.scanned,
            total: progress.total ?? "",
          })}
        </small>
      )}
      {cursor && <Button label="search.more" onClick={() => start({ ...params, cursor }, found)} />}
    </>
  );
  return (
    <>
      {failure && (
        <Notice tone="bad" title={t("search.failed")}>
          {failure}
        </Notice>
      )}
      {(!failure || messages.length > 0) && (
        <Loaded from={{ data: found }}>
          {() => (
            <MessageTable
              topic={params.topic}
              rows={messages}
              tools={tools}
              empty={state === "done" && !cursor ? "search.none" : "search.noneYet"}
            />
          )}
        </Loaded>
      )}
      {state === "done" && !messages.length && lookedUp && (
        <Notice tone="info">
          {t("search.waiting")} <a href={findHref(String(lookedUp), params.topic)}>{t("find.title")}</a>
        </Notice>
      )}
      <Commands curl={[curl("messages/search", { params })]} />
    </>
  );
}
