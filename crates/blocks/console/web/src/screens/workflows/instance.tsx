// One instance of a workflow: why it stands as it does, its timeline, its payloads, and what an operator can do.
import type { ComponentChildren } from "preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { refresh, usePoll } from "../../api";
import { now } from "../../clock";
import { AppLink, Badge, Card, Empty, Facts, Loaded, Notice, Page, Payload, Tabs } from "../../parts";
import { link, type Parameters } from "../../place";
import { fold, type HistoryEvent, STEP_TONES, type Step } from "../../steps";
import { Waterfall } from "../../waterfall";
import { ago, appOption, command, counted, duration, NONE, utc } from "../../words";
import { Actions, StepActions } from "./actions";
import {
  errorText,
  hasEnded,
  type Instance,
  instanceRoute,
  property,
  Status,
  Tags,
  TONES,
  troubleOf,
  type Wait,
} from "./status";

const WAITS: Record<string, string> = {
  resume: "an operator to resume it",
  turn: "a worker",
  start: "its start",
  timer: "a timer",
  retry: "a retry",
  child: "the child workflow",
  concurrency: "a place under the concurrency limit",
  rate: "the rate limit",
};

const tookOf = (it: Step) => duration((it.bars.at(-1)?.end ?? 0) - (it.bars[0]?.start ?? 0));

function sentence(it: Instance, steps: Step[]): string {
  const trouble = troubleOf(it);
  if (trouble.needsOperator) return `It waits for an operator to retry or skip ${trouble.step}: ${trouble.cause}`;
  if (it.isSaga && it.runtimeStatus === "FAILED") return `It failed: ${property(it, "failure.error_message")}`;
  if (it.runtimeStatus === "STALLED" && it.error) return `It cannot go on: ${errorText(it.error)}`;
  const step = steps.findLast((step) => step.state === "failed" || (step.state === "open" && step.error));
  const failure = step
    ? ` The ${step.kind} ${step.name} failed${step.bars.length > 1 ? ` (${step.bars.length} attempts)` : ""}: ${step.error}`
    : "";
  const own = property(it, "failure.error_message") ?? "no reason is known";
  if (it.runtimeStatus === "FAILED")
    return step && own.includes(step.error?.replace(/^.*?: /, "") ?? "") ? failure : `It failed: ${own}`;
  if (hasEnded(it))
    return `It ${it.runtimeStatus === "COMPLETED" ? "completed" : "was stopped"} after ${duration(Date.parse(it.lastUpdatedAt) - Date.parse(it.createdAt))}.${failure}`;
  const wait = ({ kind, name, state, until }: Wait) =>
    [WAITS[kind] ?? `the ${kind}`, name, state && `(${state})`, until && `(due ${ago(until)})`]
      .filter(Boolean)
      .join(" ");
  const alike = new Map<string, number>();
  for (const text of (it.waitsFor ?? []).map(wait)) alike.set(text, (alike.get(text) ?? 0) + 1);
  const waits = [...alike].map(([text, times]) => (times > 1 ? `${text} (${times} of them)` : text));
  return `It waits for ${waits.slice(0, 3).join(" and ") || "an event"}${waits.length > 3 ? ` and ${waits.length - 3} more` : ""}.${failure}`;
}

function stepsOf(it: Instance, events: HistoryEvent[], end: number): Step[] {
  const steps = fold(events, end, hasEnded(it));
  // The failure that has paused an instance is not in its history yet. Its error names the step, but not which of several.
  const [step, ...namesakes] = steps.filter((step) => step.state === "open" && step.name === it.error?.step);
  if (it.runtimeStatus === "STALLED" && it.error && step && namesakes.length === 0) {
    Object.assign(step, { state: "failed", error: `${it.error.type}: ${it.error.message}` });
    Object.assign(step.bars.at(-1) ?? {}, { tone: "bad" });
  }
  return steps;
}

function StepDetails({ app, it, step }: { app: string; it: Instance; step: Step }) {
  const payloads = [
    [step.kind === "activity" ? "Input" : "Due", step.kind === "child" ? null : step.input],
    [step.state ? "Result" : "Data", step.output],
    ["Last error", step.error],
  ];
  return (
    <Card
      title={`${step.kind} ${step.name}`}
      tools={
        <>
          {step.kind === "child" && <a href={link("workflow", { app: step.appId ?? app, id: step.input })}>Open it</a>}
          <StepActions app={app} it={it} step={step} />
        </>
      }
    >
      <Facts
        facts={[
          ["Began", utc(step.bars[0]?.start ?? 0)],
          ["Duration", tookOf(step)],
          ["Attempts", step.bars.length],
          ["Number", step.lastNumber ?? NONE],
        ]}
      />
      <Payloads all={payloads} />
    </Card>
  );
}

function Payloads({ all }: { all: (string | null | undefined)[][] }) {
  return (
    <div class="payloads">
      {all.map(
        ([name, text]) =>
          text && (
            <div>
              <h3>{name}</h3>
              <Payload text={text} />
            </div>
          ),
      )}
    </div>
  );
}

function Summary({ app, it, end }: { app: string; it: Instance; end: number }) {
  const facts: [string, ComponentChildren][] = [
    ["Workflow", <a href={link("workflows", { app, name: it.workflowName })}>{it.workflowName}</a>],
    ["App", <AppLink app={app} />],
    ["Began", utc(it.createdAt)],
    ["Ended", hasEnded(it) ? utc(end) : NONE],
    ["Duration", duration(Math.max(0, end - Date.parse(it.createdAt)))],
    ["Traces", <a href={link("traces", { subject: it.instanceID, involving: app })}>Find them</a>],
  ];
  if (it.traceID) facts.splice(-1, 1, ["Trace", <a href={link("trace", { id: it.traceID })}>Open it</a>]);
  if (it.parent) {
    const { appID, instanceID: id } = it.parent;
    facts.push(["Parent", <a href={link("workflow", { app: appID, id })}>{id}</a>]);
  }
  if (it.error) {
    const { type, cause } = it.error;
    facts.push(["Error", type], ["Same cause", <a href={link("workflows", { app, cause })}>Find them</a>]);
  }
  if (it.tags) facts.push(["Tags", <Tags app={app} tags={it.tags} />]);
  return (
    <div class="head-facts">
      <Facts facts={facts} />
    </div>
  );
}

function Story({ app, it, only }: { app: string; it: Instance; only?: string }) {
  const history = usePoll<{ events: HistoryEvent[] }>(
    instanceRoute(app, it.instanceID, ["history"]),
    hasEnded(it) ? 60_000 : 2_000,
  );
  // A retried instance can end again between two polls, and its history is then out of date.
  const endedAt = hasEnded(it) ? it.lastUpdatedAt : undefined;
  const lastEnd = useRef(endedAt);
  useEffect(() => {
    if (endedAt && lastEnd.current && endedAt !== lastEnd.current) refresh();
    lastEnd.current = endedAt;
  }, [endedAt]);
  // In whole seconds, so that a long history is not folded for every click.
  const end = hasEnded(it) ? Date.parse(it.lastUpdatedAt) : now() - (now() % 1_000);
  const all = useMemo(() => stepsOf(it, history.data?.events ?? [], end), [history.data, it, end]);
  const steps = only ? all.filter((step) => step.error) : all;
  const [chosen, choose] = useState<{ at: number; only?: string }>();
  const selected =
    chosen && chosen.only === only
      ? chosen.at
      : Math.max(
          0,
          steps.findLastIndex((step) => step.state === "failed"),
        );
  const began = Date.parse(it.createdAt);
  const rows = steps.map((step) => ({
    label: (
      <>
        <span class="muted">{step.kind}</span> <strong>{step.name}</strong>{" "}
        {step.kind === "child" && <span class="muted">{step.input}</span>}{" "}
        {step.bars.length > 1 && <span class="muted">{step.bars.length} attempts</span>}{" "}
        {step.state && step.state !== "done" && <Badge tone={STEP_TONES[step.state] ?? "warn"}>{step.state}</Badge>}
      </>
    ),
    note: step.state && tookOf(step),
    depth: 0,
    // The steps that a rerun has copied lie before its start.
    bars: step.bars.map((bar) => ({ ...bar, start: Math.max(bar.start, began), end: Math.max(bar.end, began) })),
  }));
  const step = steps[selected];
  return (
    <>
      <Summary app={app} it={it} end={end} />
      <Notice tone={TONES[it.runtimeStatus] ?? "plain"}>{sentence(it, all)}</Notice>
      <Card
        title={`Timeline of ${counted(history.data?.events.length ?? 0, "event")}`}
        tools={
          <Tabs
            name="only"
            value={only}
            tabs={[
              ["", "All steps"],
              ["errors", "With errors"],
            ]}
          />
        }
      >
        <Loaded from={history}>
          {() =>
            rows.length ? (
              <Waterfall rows={rows} selected={selected} onSelect={(at) => choose({ at, only })} />
            ) : (
              <Empty>There is no such step.</Empty>
            )
          }
        </Loaded>
      </Card>
      {step && <StepDetails app={app} it={it} step={step} />}
      <Card title="Payloads of the instance">
        <Payloads
          all={[
            ["Input", property(it, "input") ?? "none"],
            ["Output", property(it, "output")],
            ["Custom status", property(it, "custom_status")],
            ["Failure", property(it, "failure.error_message") ?? it.error?.message],
          ]}
        />
        <Payloads all={[["Stack", property(it, "failure.stack_trace")]]} />
      </Card>
    </>
  );
}

export function Workflow({ at: { app = "-", id = "", only } }: { at: Parameters }) {
  const polled = usePoll<Instance>(instanceRoute(app, id, [], { waits: true }));
  // The last answer about a purged instance would offer actions on it.
  const instance = polled.error?.status === 404 ? { error: polled.error } : polled;
  return (
    <Page
      title={id}
      badge={instance.data && <Status of={instance.data} />}
      parent={["Workflows", link("workflows", { app })]}
      cli={command("workflow", "show", appOption(app), id.startsWith("-") && "--", id)}
      tools={instance.data && <Actions app={app} it={instance.data} />}
    >
      <Loaded from={instance}>{(it) => <Story app={app} it={it} only={only} />}</Loaded>
    </Page>
  );
}
