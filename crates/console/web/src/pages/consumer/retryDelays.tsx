// The field for a group's retry delays, which are typed as `10s, 1m, 2h`.

import { useState } from "preact/hooks";
import type { RetryPolicy } from "../../api/types";
import { DAY_MS, HOUR_MS, MINUTE_MS } from "../../lib/format";
import { t } from "../../lib/texts";
import { Text } from "../../ui/form";
import { Notice } from "../../ui/status";

const UNITS: Record<string, number> = { d: DAY_MS, h: HOUR_MS, m: MINUTE_MS, s: 1000, ms: 1 };

function format(ms: number): string {
  const [unit, size] = Object.entries(UNITS).find((entry) => ms % entry[1] === 0) ?? ["ms", 1];
  return `${ms / size}${unit}`;
}

/** NaN if the word is not a delay. */
function parse(word: string): number {
  const [, amount = "", unit = ""] = /^(\d{1,8})(ms|[smhd])$/.exec(word) ?? [];
  return Number(amount) * (UNITS[unit] ?? NaN);
}

/** The policy stays as it is, even an exponential one, until the text is changed. */
export function useRetryDelays(current: RetryPolicy | null | undefined) {
  const isExponential = current?.type === "EXPONENTIAL";
  const listed = isExponential ? undefined : current?.customizedRetryPolicy?.next;
  const initial = listed?.map(format).join(", ") ?? "";
  const [text, setText] = useState(initial);
  const words: string[] = text.match(/[^\s,，]+/g) ?? [];
  const invalid = words.find((word) => Number.isNaN(parse(word)));
  const customizedRetryPolicy = words.length ? { next: words.map(parse) } : undefined;
  return {
    policy: text.trim() === initial ? current : { type: "CUSTOMIZED", customizedRetryPolicy },
    isValid: invalid === undefined,
    field: (
      <>
        <Text
          label="retryDelays"
          hint="retryDelays.hint"
          example={t(isExponential ? "retryDelays.exponential" : "default")}
          value={text}
          onChange={setText}
        />
        {invalid && <Notice tone="warn">{t("retryDelays.invalid", { word: invalid })}</Notice>}
      </>
    ),
  };
}
