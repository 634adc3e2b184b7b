// Numbers, times, edges and commands as text.
import { now } from "./clock";
import type { EdgeName, Figures } from "./messages";

export const NONE = "–";
const whole = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3, notation: "compact" });

export const count = (value: number) => whole.format(value);
export const counted = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const rounded = (value: number) => short.format(value);
export const rate = (value: number) =>
  value > 0 && value < 0.1 ? `${rounded(value * 60)}/min` : `${rounded(Number(value.toFixed(2)))}/s`;
export const percent = (share: number) =>
  share > 0 && share < 0.001 ? "<0.1%" : `${count(Number((share * 100).toFixed(1)))}%`;
export const errors = (it: Figures) => (it.total ? percent(it.failed / it.total) : NONE);
export const utc = (time: string | number) => `${new Date(time).toISOString().slice(0, 23).replace("T", " ")} UTC`;

export function duration(ms: number | null | undefined): string {
  if (ms == null) return NONE;
  const units = [
    [86_400_000, "d"],
    [3_600_000, "h"],
    [60_000, "min"],
    [1_000, "s"],
  ] as const;
  const [size, unit] = units.find(([size]) => ms >= size) ?? [1, "ms"];
  return `${Number((ms / size).toFixed(ms / size < 10 ? 1 : 0)) || Number(ms.toFixed(2))} ${unit}`;
}

export function bytes(value: number | null): string {
  if (value == null) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  return `${count(Number((value / 1024 ** power).toPrecision(3)))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function ago(time: string): string {
  const ms = now() - Date.parse(time);
  if (Math.abs(ms) < 1_500) return "now";
  const length = duration(Math.round(Math.abs(ms) / 1_000) * 1_000);
  return ms > 0 ? `${length} ago` : `in ${length}`;
}

const VERBS: Record<string, string> = {
  publish: "publishes to",
  delivery: "handles",
  trigger: "handles",
  state: "uses",
  workflow: "runs the workflow",
  activity: "runs the activity",
};

/** What an app does on an edge, without the app. */
export function deed(it: EdgeName): string {
  if (it.kind === "job") return it.operation ? `runs the job ${it.operation}` : "runs jobs";
  return `${VERBS[it.kind] ?? "calls"} ${it.target} ${it.operation}`.trimEnd();
}

/** A command line. Words are quoted, so that users' text stays one argument when it is pasted into a shell. */
export function command(...words: (string | false | undefined)[]): string {
  const quoted = (word: string) => (/^[\w./:=@-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
  return ["outrigger", ...words.filter((word): word is string => !!word).map(quoted)].join(" ");
}

/** The option that names an app in a command. */
export const appOption = (app: string) => `--app-id=${app}`;
