// Figures over time.
import { useEffect, useRef } from "preact/hooks";
import Plot from "uplot";
import { insight, type Query, usePoll } from "./api";
import type { Figures } from "./messages";
import { Loaded } from "./parts";
import { since } from "./place";
import { duration, NONE, rate, utc } from "./words";

type Series = { points: { timeMs: number; figures: Figures }[] };
/** A label, the CSS variable of its colour, and its value. */
type Line = [string, string, (figures: Figures) => number | null];
const HEIGHT = 150;
const RATES: Line[] = [
  ["All", "--accent", (it) => it.rate],
  ["Failed", "--bad", (it) => (it.total ? (it.rate * it.failed) / it.total : 0)],
];
const LATENCIES: Line[] = [
  ["p50", "--accent", (it) => it.p50Ms],
  ["p99", "--warn", (it) => it.p99Ms],
];

export function Sparkline({ values }: { values: number[] }) {
  if (values.length < 2) return null;
  const top = Math.max(...values) || 1;
  const points = values.map((value, at) => `${(at * 120) / (values.length - 1)},${21 - (value / top) * 19}`).join(" ");
  return (
    <svg class="sparkline" width="120" height="22" aria-hidden="true">
      <polygon points={`0,22 ${points} 120,22`} />
      <polyline points={points} />
    </svg>
  );
}

/** The points without a neighbour, which no line would show. */
function alone(plot: Plot, series: number): number[] {
  const values = [...(plot.data[series] ?? [])];
  return [...values.keys()].filter((at) => values[at] != null && values[at - 1] == null && values[at + 1] == null);
}

function Chart(props: { title: string; series: Series; lines: Line[]; unit: (value: number) => string }) {
  const holder = useRef<HTMLDivElement>(null);
  const plot = useRef<Plot | undefined>(undefined);
  useEffect(() => {
    const element = holder.current;
    if (!element) return;
    const colour = (name: string) => () => getComputedStyle(element).getPropertyValue(name);
    const axis = {
      stroke: colour("--muted"),
      grid: { stroke: colour("--line"), width: 1 },
      ticks: { show: false },
      font: "11px system-ui",
    };
    const time = (seconds: number, step: number) =>
      utc(seconds * 1_000).slice(...(step >= 86_400 ? [5, 10] : [11, step < 60 ? 19 : 16]));
    const value = (_: Plot, it: number | null) => (it == null ? NONE : props.unit(it));
    const options: Plot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      cursor: { y: false, drag: { x: false } },
      tzDate: (seconds) => Plot.tzDate(new Date(seconds * 1_000), "Etc/UTC"),
      scales: { y: { range: (_, __, top) => [0, top * 1.1 || 1] } },
      axes: [
        { ...axis, size: 26, space: 70, values: (_, all, __, ___, step) => all.map((it) => time(it, step)) },
        { ...axis, size: 60, values: (_, all) => all.map(props.unit) },
      ],
      series: [
        { label: "UTC", value: (_, it) => (it == null ? NONE : utc(it * 1_000).slice(5, 16)) },
        ...props.lines.map(([label, name]) => ({
          label,
          stroke: colour(name),
          width: 2,
          value,
          points: { show: false, filter: alone, size: 6, fill: colour(name) },
        })),
      ],
    };
    plot.current = new Plot(options, [[], ...props.lines.map(() => [])], element);
    const observer = new ResizeObserver(() => plot.current?.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    return () => {
      observer.disconnect();
      plot.current?.destroy();
    };
  }, []);
  useEffect(() => {
    const { points } = props.series;
    plot.current?.setData([
      points.map((it) => it.timeMs / 1_000),
      ...props.lines.map(([, , value]) => points.map((it) => value(it.figures))),
    ]);
  }, [props.series]);
  return (
    <figure>
      <figcaption>{props.title}</figcaption>
      <div ref={holder} />
    </figure>
  );
}

/** The rate and the latency of the selected edges. */
export function Charts({ of }: { of: Query }) {
  const series = usePoll<Series>(insight("series", { ...of, since: since() }));
  return (
    <Loaded from={series}>
      {(data) => (
        <div class="charts">
          <Chart title="Rate" series={data} lines={RATES} unit={rate} />
          <Chart title="Latency" series={data} lines={LATENCIES} unit={duration} />
        </div>
      )}
    </Loaded>
  );
}
