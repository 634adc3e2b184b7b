// Folds the history of a workflow into steps. The attempts at an activity or child workflow make one step.
import type { Tone } from "./parts";
import type { Bar } from "./waterfall";

export type HistoryEvent = {
  at: string;
  event: string;
  number?: number | null;
  name?: string | null;
  appId?: string | null;
  data?: string | null;
  error?: string | null;
};
export type Step = {
  kind: string;
  name: string;
  /** The numbers of its first and its last attempt. */
  number?: number;
  lastNumber?: number;
  appId?: string | null;
  input?: string | null;
  output?: string | null;
  error?: string | null;
  state: string;
  bars: Bar[];
};

const BEGINNINGS: Record<string, string> = {
  "activity wanted": "activity",
  "workflow wanted": "child",
  "timer set": "timer",
  "event awaited": "wait for",
};
const ENDINGS = ["activity done", "activity failed", "workflow done", "workflow failed", "timer fired"];
/** How the note of a retry lists a step: `step 2 (mail), step 3 (bill)`. */
const RETRIED_STEP = /(?:^|\), )step (\d+) \(/g;
export const STEP_TONES: Record<string, Tone> = { done: "good", failed: "bad", open: "busy" };

function finish(step: Step, event: HistoryEvent, state: string) {
  Object.assign(step, { state, output: event.data, error: event.error ?? step.error });
  Object.assign(step.bars.at(-1) ?? {}, {
    end: Date.parse(event.at),
    tone: step.kind === "timer" ? "plain" : (STEP_TONES[state] ?? "warn"),
  });
}

/** A history does not mark the retries of a policy. One is a step that begins with the name and input of a failed one, after a timer. */
export function fold(events: HistoryEvent[], end: number, hasEnded: boolean): Step[] {
  const steps: Step[] = [];
  const open = new Map<number, Step>();
  const failed = new Map<string, Step[]>();
  const awaited = new Map<string, Step[]>();
  const backoffs = new Set<Step>();
  const firedTimers: Step[] = [];
  const keyOf = (it: Pick<Step, "kind" | "name" | "input">) =>
    `${it.kind} ${it.name} ${it.kind === "activity" ? it.input : ""}`;
  const push = (to: Map<string, Step[]>, key: string, step: Step) => to.get(key)?.push(step) ?? to.set(key, [step]);
  const attempt = (step: Step, start: number) => {
    step.state = "open";
    step.bars.push({ start, end: Math.max(start, end), tone: "busy" });
  };
  let retriedAt: number | undefined;
  for (const event of events) {
    const [start, name, number, kind] = [
      Date.parse(event.at),
      event.name ?? "",
      event.number ?? 0,
      BEGINNINGS[event.event],
    ];
    const begun = ENDINGS.includes(event.event) ? open.get(number) : undefined;
    const waiting =
      event.event === "event" ? awaited.get(name.toLowerCase())?.find((it) => it.state === "open") : undefined;
    if (kind) {
      const fresh: Step = { kind, name, number, appId: event.appId, input: event.data, state: "open", bars: [] };
      const earlier = failed.get(keyOf(fresh));
      const hasWaited = (firedTimers.at(-1)?.bars[0]?.start ?? -1) >= (earlier?.[0]?.bars.at(-1)?.end ?? Infinity);
      const step = (hasWaited && earlier?.shift()) || fresh;
      if (step === fresh) steps.push(step);
      else backoffs.add(firedTimers.pop() ?? fresh);
      attempt(step, start);
      step.lastNumber = number;
      open.set(number, step);
      if (kind === "wait for") push(awaited, name.toLowerCase(), step);
    } else if (begun) {
      // The note of a retry has room for only so many steps. The others show by their new outcome.
      if (begun.state === "failed" && retriedAt !== undefined) attempt(begun, retriedAt);
      if (begun.state !== "open") continue;
      finish(
        begun,
        event,
        event.event.endsWith("failed") ? "failed" : begun.kind === "wait for" ? "timed out" : "done",
      );
      if (event.event.endsWith("failed")) push(failed, keyOf(begun), begun);
      if (begun.kind === "timer") firedTimers.push(begun);
    } else if (waiting) {
      finish(waiting, event, "done");
    } else {
      if (event.event === "retried") {
        retriedAt = start;
        // An operator's retry runs steps again under their old numbers.
        for (const [, again] of event.data?.matchAll(RETRIED_STEP) ?? []) {
          const step = open.get(Number(again));
          if (step && step.state !== "open") attempt(step, start);
        }
      }
      steps.push({
        kind: event.event,
        name,
        output: event.data,
        error: event.error,
        state: "",
        bars: [{ start, end: start, tone: event.error ? "bad" : "plain" }],
      });
    }
  }
  for (const step of steps.filter((it) => hasEnded && it.state === "open")) {
    step.state = "unfinished";
    Object.assign(step.bars.at(-1) ?? {}, { tone: "plain" });
  }
  return steps.filter((step) => !backoffs.has(step));
}
