// One instance of a workflow: why it stands as it does, its timeline, its payloads, and what an operator can do.
import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { Action } from "../action";
import { getExactly, post, route, usePoll } from "../api";
import { now } from "../clock";
import { parseExactly } from "../json";
import { AppLink, Badge, Card, Empty, Facts, Loaded, Notice, Page, Payload, Tabs, type Tone } from "../parts";
import { go, link, type Parameters } from "../place";
import { fold, type HistoryEvent, STEP_TONES, type Step } from "../steps";
import { Waterfall } from "../waterfall";
import { ago, appOption, command, counted, duration, NONE, utc } from "../words";

type Wait = { kind: string; name?: string; attempt?: number; state?: string; until?: string };
export type Instance = {
  instanceID: string;
  workflowName: string;
  runtimeStatus: string;
  createdAt: string;
  lastUpdatedAt: string;
  properties?: Record<string, string>;
  waitsFor?: Wait[];
  traceID?: string;
  isSaga?: boolean;
  parent?: { instanceID: string; appID: string };
};
type Act = <T>(segments: string[], body?: unknown) => Promise<T>;

/** The path of an instance names a component, which the runtime ignores. */
const COMPONENT = "outrigger";
const TONES: Record<string, Tone> = {
  COMPLETED: "good",
  FAILED: "bad",
  RUNNING: "busy",
  SUSPENDED: "warn",
  STALLED: "bad",
};
const WAITS: Record<string, string> = {
  resume: "an operator to resume it",
  turn: "a worker",
  start: "its start",
  timer: "a timer",
  retry: "a retry",
  child: "the child workflow",
};

export const hasEnded = (it: Instance) => ["COMPLETED", "FAILED", "TERMINATED", "CANCELED"].includes(it.runtimeStatus);
export const Status = ({ of }: { of: Instance }) => (
  <Badge tone={TONES[of.runtimeStatus] ?? "plain"}>{of.runtimeStatus.toLowerCase()}</Badge>
);
const property = (it: Instance, name: string) =>
  Object.entries(it.properties ?? {}).find(([key]) => key.endsWith(`.workflow.${name}`))?.[1];
const tookOf = (it: Step) => duration((it.bars.at(-1)?.end ?? 0) - (it.bars[0]?.start ?? 0));

/** What a saga says of a compensation or a step after its pivot that fails. */
type Trouble = { step?: string; cause?: string; isPivot?: boolean; needsOperator?: boolean };
const troubleOf = (it: Instance): Trouble => JSON.parse((it.isSaga && property(it, "custom_status")) || "{}");

function sentence(it: Instance, steps: Step[]): string {
  const trouble = troubleOf(it);
  if (trouble.needsOperator) return `It waits for an operator to retry or skip ${trouble.step}: ${trouble.cause}`;
  if (it.isSaga && it.runtimeStatus === "FAILED") return `It failed: ${property(it, "failure.error_message")}`;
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

function SagaActions({ app, it }: { app: string; it: Instance }) {
  const [id, { step, isPivot, needsOperator }] = [it.instanceID, troubleOf(it)];
  const order = (verb: string, done: string) => () => post(route(app, ["sagas", id, verb])).then(() => done);
  return (
    <>
      {step && (
        <>
          <Action label="Retry" question={`Try ${step} again?`} run={order("retry", `${step} is tried again.`)} />
          <Action
            label="Skip"
            isDestructive
            question={`Take ${step} as done?`}
            detail="It is not tried again, so do by hand what it would have done."
            run={order("skip", `${step} is skipped.`)}
          />
        </>
      )}
      {isPivot && needsOperator ? (
        <Action
          label="Fail"
          isDestructive
          question={`Take ${step} as not done, and compensate the steps before it?`}
          detail="It may have had its effect, so make sure that it has not."
          run={order("fail", `${step} is given up.`)}
        />
      ) : (
        <Action
          label="Compensate"
          isDestructive
          question={`Cancel ${id} and compensate its steps?`}
          run={order("cancel", `${id} is cancelled, unless it passes its pivot first.`)}
        />
      )}
    </>
  );
}

function Actions({ app, it, act }: { app: string; it: Instance; act: Act }) {
  const id = it.instanceID;
  if (hasEnded(it)) return null;
  // The API acts on whichever instance has the id, and accepts an action on one that has ended without doing anything.
  const checkOpen = async (...allowed: string[]) => {
    const now = await getExactly<Instance>(route(app, ["workflows", COMPONENT, id])).catch(() => it);
    if (now.createdAt !== it.createdAt && !allowed.length)
      throw new Error(`${id} is another instance by now. Look at it first.`);
    if (hasEnded(now) && !allowed.includes(now.runtimeStatus))
      throw new Error(`${id} had ended already (${now.runtimeStatus.toLowerCase()}), so this had no effect on it.`);
  };
  const resume = async () => {
    await checkOpen();
    await act(["resume"]);
    return `${id} is resumed.`;
  };
  const halt = (verb: string, status: string) => async () => {
    await checkOpen();
    await act([verb]);
    await checkOpen(status);
    return `${id} is ${status.toLowerCase()}.`;
  };
  const raise = async ({ name = "", data }: Record<string, string>) => {
    await checkOpen();
    await act(["raiseEvent", name], data?.trim() ? parseExactly(data) : undefined);
    return `${name} was sent to ${id}.`;
  };
  return (
    <>
      {it.isSaga && <SagaActions app={app} it={it} />}
      <Action
        label="Raise event"
        question={`Send an event to ${id}`}
        run={raise}
        fields={[
          {
            name: "name",
            label: "Name",
            value: it.waitsFor?.findLast((wait) => wait.kind === "event")?.name,
            isRequired: true,
          },
          { name: "data", label: "Data, as JSON", isLong: true },
        ]}
      />
      {it.runtimeStatus === "SUSPENDED" ? (
        <Action label="Resume" question={`Resume ${id}?`} run={resume} />
      ) : (
        <Action
          label="Suspend"
          question={`Suspend ${id}?`}
          detail="It begins no further step until it is resumed."
          run={halt("pause", "SUSPENDED")}
        />
      )}
      <Action
        label="Terminate"
        isDestructive
        question={`Terminate ${id} and its child workflows?`}
        detail="Its code does not run again, so it undoes nothing that it has done."
        run={halt("terminate", "TERMINATED")}
      />
    </>
  );
}

function StepDetails({ app, it, step, act }: { app: string; it: Instance; step: Step; act: Act }) {
  const rerun = async ({ input }: Record<string, string>) => {
    const copy = await act<Instance>(["rerun"], {
      event: step.number,
      input: input?.trim() ? parseExactly(input) : undefined,
    });
    go(link("workflow", { app, id: copy.instanceID }));
    return `The copy ${copy.instanceID} has started.`;
  };
  const tools = hasEnded(it) && !it.isSaga && step.number !== undefined && (
    <Action
      label="Rerun from here"
      question={`Start a copy of ${it.instanceID} from ${step.kind} ${step.name}?`}
      run={rerun}
      detail="This step and all later ones run again, with their effects. So do the steps of other branches that had no result when this one began."
      fields={
        step.kind === "activity"
          ? [{ name: "input", label: "Another input, as JSON; leave it empty to keep the input", isLong: true }]
          : []
      }
    />
  );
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
          {tools}
        </>
      }
    >
      <Facts
        facts={[
          ["Began", utc(step.bars[0]?.start ?? 0)],
          ["Duration", tookOf(step)],
          ["Attempts", step.bars.length],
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
  return (
    <div class="head-facts">
      <Facts facts={facts} />
    </div>
  );
}

function Story({ app, it, act, only }: { app: string; it: Instance; act: Act; only?: string }) {
  const history = usePoll<{ events: HistoryEvent[] }>(
    route(app, ["workflows", COMPONENT, it.instanceID, "history"]),
    hasEnded(it) ? 60_000 : 2_000,
  );
  // In whole seconds, so that a long history is not folded for every click.
  const end = hasEnded(it) ? Date.parse(it.lastUpdatedAt) : now() - (now() % 1_000);
  const all = useMemo(() => fold(history.data?.events ?? [], end, hasEnded(it)), [history.data, it, end]);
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
      {step && <StepDetails app={app} it={it} step={step} act={act} />}
      <Card title="Payloads of the instance">
        <Payloads
          all={[
            ["Input", property(it, "input") ?? "none"],
            ["Output", property(it, "output")],
            ["Custom status", property(it, "custom_status")],
            ["Failure", property(it, "failure.error_message")],
          ]}
        />
        <Payloads all={[["Stack", property(it, "failure.stack_trace")]]} />
      </Card>
    </>
  );
}

export function Workflow({ at: { app = "-", id = "", only } }: { at: Parameters }) {
  const polled = usePoll<Instance>(route(app, ["workflows", COMPONENT, id], { waits: true }));
  // The last answer about a purged instance would offer actions on it.
  const instance = polled.error?.status === 404 ? { error: polled.error } : polled;
  const act: Act = (segments, body) => post(route(app, ["workflows", COMPONENT, id, ...segments]), body);
  return (
    <Page
      title={id}
      badge={instance.data && <Status of={instance.data} />}
      parent={["Workflows", link("workflows", { app })]}
      cli={command("workflow", "show", appOption(app), id.startsWith("-") && "--", id)}
      tools={instance.data && <Actions app={app} it={instance.data} act={act} />}
    >
      <Loaded from={instance}>{(it) => <Story app={app} it={it} act={act} only={only} />}</Loaded>
    </Page>
  );
}
