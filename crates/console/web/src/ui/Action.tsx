// The dialog for every change: its fields, a warning, the equivalent commands, and afterwards the results.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { explained, post, reason } from "../api/client";
import { refresh } from "../api/load";
import type { ChangeResult, ChangeResults, PostRequests, PostResponses } from "../api/types";
import { t, type TextKey } from "../lib/texts";
import { Button } from "./Button";
import { Commands, curl } from "./Code";
import { badge, text, type Column } from "./columns";
import { Dialog, useClose } from "./Dialog";
import { Form } from "./form";
import { Notice, toast } from "./status";
import { Table } from "./Table";

type Outcome = ChangeResult & { href?: string };

export interface ActionProps<Path extends keyof PostResponses> {
  title: TextKey;
  verb?: TextKey;
  path: Path;
  /** One request is sent for each. If there are none, the dialog cannot be confirmed. */
  bodies: PostRequests[Path][];
  mqadmin?: string[];
  /** Describes what the change destroys. */
  warning?: string;
  /** Whether the children have such a warning. */
  isDangerous?: boolean;
  /** Whether repeating a partly failed change is safe, so that the dialog offers to. */
  isResumable?: boolean;
  disabled?: boolean;
  /** Whether the results are shown even if all succeeded. */
  reports?: boolean;
  /** Whether the details of successful results keep the dialog open and are shown in full. */
  showsDetails?: boolean;
  /** Required if the response is not a `ChangeResults`. */
  outcomes?: (response: PostResponses[Path], body: PostRequests[Path]) => Outcome[];
  onDone?: () => void;
  children?: ComponentChildren;
}

const COLUMNS: Column<Outcome>[] = [
  badge(
    "result",
    (row) => t(row.ok ? "succeeded" : "failed"),
    (row) => (row.ok ? "good" : "bad"),
  ),
  text(
    "target",
    (row) => row.target,
    260,
    (row) => row.href && <a href={row.href}>{row.target}</a>,
  ),
  text("detail", (row) => explained(row.detail, row.reason), 240),
];

const reveal = (element: HTMLElement | null) => void element?.scrollIntoView({ block: "nearest" });

export function Action<Path extends keyof PostResponses>(props: ActionProps<Path>) {
  const {
    title,
    verb = "save",
    path,
    bodies,
    warning,
    outcomes = (response) => (response as ChangeResults).results,
  } = props;
  const [state, setState] = useState<{ isBusy?: boolean; error?: string; results?: Outcome[] }>({});
  const close = useClose();

  function details(results: Outcome[] = []) {
    const shown = results.filter((result) => props.showsDetails && result.ok && result.detail);
    return [...new Set(shown.map((result) => result.detail))];
  }

  async function submit() {
    setState({ isBusy: true });
    const results: Outcome[] = [];
    let error;
    try {
      for (const body of bodies) results.push(...outcomes(await post(path, body), body));
      const failed = results.find((result) => !result.ok);
      error = failed && explained(failed.detail, failed.reason);
    } catch (failure) {
      error = reason(failure);
    }
    refresh();
    if (error !== undefined || props.reports || details(results).length) return setState({ error, results });
    toast(t("finished", { action: t(title) }));
    close();
    props.onDone?.();
  }

  // Hide the form after a partial success, so that the successful part is not repeated by accident.
  const hasSucceeded = state.results?.some((result) => result.ok);
  const showsForm = !hasSucceeded || (props.isResumable && state.error !== undefined);
  return (
    <Dialog title={title}>
      <Form onSubmit={submit}>
        <div class="dialog-body stack">
          {showsForm && (
            <>
              {props.children}
              {warning && <Notice tone="warn">{warning}</Notice>}
              {bodies.length > 0 && (
                <Commands curl={bodies.map((body) => curl(path, { body }))} mqadmin={props.mqadmin} />
              )}
            </>
          )}
          {state.error !== undefined && (
            <div ref={reveal}>
              <Notice tone="bad" title={t(hasSucceeded ? "failed.partly" : "failed")}>
                {state.error}
              </Notice>
            </div>
          )}
          {details(state.results).map((detail) => (
            <Notice tone="info">{detail}</Notice>
          ))}
          {state.results && (hasSucceeded || state.results.length > 1) && (
            <Table titled name="result" rows={state.results} columns={COLUMNS} />
          )}
        </div>
        <div class="dialog-foot">
          <Button label={showsForm ? "cancel" : "done"} onClick={close} />
          {showsForm && (
            <Button
              kind={warning || props.isDangerous ? "danger" : "primary"}
              label={verb}
              disabled={state.isBusy || props.disabled || !bodies.length}
            />
          )}
        </div>
      </Form>
    </Dialog>
  );
}
