// Steps as bars on one axis of time. Only the rows near the visible ones exist, so the number of steps does not matter.
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Tone } from "./parts";
import { duration } from "./words";

/** Times are in milliseconds. A step has a bar for each attempt. */
export type Bar = { start: number; end: number; tone: Tone };
export type Row = { label: ComponentChildren; note: string; depth: number; bars: Bar[] };

/** As in the style sheet. */
const ROW_HEIGHT = 30;
const ROWS_DRAWN = 60;
const BARS_MAX = 50;

export function Waterfall(props: { rows: Row[]; selected: number; onSelect: (at: number) => void }) {
  const [scrolled, setScrolled] = useState(0);
  const start = props.rows.reduce((least, row) => Math.min(least, row.bars[0]?.start ?? least), Infinity);
  const length = props.rows.reduce((most, row) => Math.max(most, (row.bars.at(-1)?.end ?? 0) - start), 0) || 1;
  const first = Math.max(0, Math.min(scrolled - ROWS_DRAWN / 3, props.rows.length - ROWS_DRAWN));
  const share = (ms: number) => `${(ms / length) * 100}%`;
  return (
    <div class="waterfall">
      <div class="step axis">
        <span />
        <span class="track">
          {[0, 0.25, 0.5, 0.75, 1].map((part) => (
            <span>{duration(length * part)}</span>
          ))}
        </span>
        <span />
      </div>
      <div class="steps" onScroll={(event) => setScrolled(Math.floor(event.currentTarget.scrollTop / ROW_HEIGHT))}>
        <div style={{ height: `${props.rows.length * ROW_HEIGHT}px`, paddingTop: `${first * ROW_HEIGHT}px` }}>
          {props.rows.slice(first, first + ROWS_DRAWN).map((row, at) => (
            <button
              type="button"
              key={first + at}
              class="step"
              aria-pressed={first + at === props.selected}
              onClick={() => props.onSelect(first + at)}
            >
              <span class="label" style={{ paddingLeft: `${Math.min(row.depth, 12) * 14}px` }}>
                {row.label}
              </span>
              <span class="track">
                {row.bars.slice(-BARS_MAX).map((bar) => (
                  <span
                    class={`bar ${bar.tone}`}
                    style={{ left: share(bar.start - start), width: share(bar.end - bar.start) }}
                  />
                ))}
              </span>
              <span class="number">{row.note}</span>
            </button>
          ))}
        </div>
      </div>
    </div>
  );
}
