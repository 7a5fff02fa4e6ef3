import { count } from "../lib/format";
import type { TextKey } from "../lib/texts";
import { Name } from "./Name";
import { Empty, NumberValue, useIsPartial, type LowerBound, type Tone } from "./status";

/** `from` and `ratio` are fractions of the full width. */
export function Meter({ from = 0, ratio, tone }: { from?: number; ratio: number; tone?: Tone }) {
  return (
    <span class="meter">
      <span data-tone={tone} style={{ marginLeft: `${from * 100}%`, width: `${ratio * 100}%` }} />
    </span>
  );
}

export interface Bar {
  name: string;
  href?: string;
  value: number | null;
  atLeast?: LowerBound;
}

const lengthOf = (bar?: Bar) => bar?.value ?? bar?.atLeast?.value;

/** A bar chart of the ten largest values. */
export function Bars({ of, format = count, empty = "empty" }: { of: Bar[]; format?: typeof count; empty?: TextKey }) {
  const isPartial = useIsPartial();
  const bars = of.toSorted((a, b) => (lengthOf(b) ?? -1) - (lengthOf(a) ?? -1)).slice(0, 10);
  const largest = lengthOf(bars[0]) || 1;
  if (!bars.length) return <Empty text={isPartial ? "empty.unknown" : empty} />;
  return (
    <ul class="bars">
      {bars.map((bar) => (
        <li>
          <span class="clip" title={bar.name}>
            <Name of={bar.name} href={bar.href} />
          </span>
          <strong>
            <NumberValue value={bar.value} atLeast={bar.atLeast} format={format} />
          </strong>
          <Meter ratio={(lengthOf(bar) ?? 0) / largest} />
        </li>
      ))}
    </ul>
  );
}
