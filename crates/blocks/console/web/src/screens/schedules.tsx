// The schedules of workflows and sagas, and those of jobs: their times, and how operators steer them.
import type { ComponentChildren } from "preact";
import { Action, type Field } from "../action";
import { post, route, usePoll } from "../api";
import type { JobSchedule, RequestedRun, Schedule } from "../messages";
import { Badge, Card, type Column, Facts, Loaded, Notice, Page, Progress, Table, Time } from "../parts";
import { link, type Parameters, useRole } from "../place";
import { appOption, command, count, counted, duration, NONE, utc } from "../words";
import { InstanceLink, Status } from "./workflows/status";

type Kind = keyof typeof ROUTES;
type Subject = { app: string; kind: Kind; name: string };
type Controls = Schedule["controls"];

const ROUTES = { schedule: "schedules", job: "job-schedules" };
const REASONS: Record<string, string> = {
  paused: "It was paused.",
  overlap: "The previous run had not ended.",
  missed: "It was too late for them.",
  restored: "They may have run after the backup that was restored.",
};
const RANGE: Field[] = [
  { name: "since", label: "From: a date, a timestamp, or how long ago, such as 48h", isRequired: true },
  { name: "until", label: "To, included; leave it empty for now" },
];
const CONCURRENCY: Field = {
  name: "concurrency",
  label: "Unfinished instances at once, if they may overlap; by default 10",
};

const toTheSecond = (time: string) => utc(time).replace(".000", "");
const State = ({ of }: { of: Controls }) => (
  <Badge tone={of.pausedSince ? "warn" : "good"}>{of.pausedSince ? "paused" : "active"}</Badge>
);

export function ScheduleActions({
  app,
  kind,
  name,
  isPaused,
  runsOnce,
}: Subject & { isPaused: boolean; runsOnce?: boolean }) {
  const path = (verb: string, query = {}) => route(app, [ROUTES[kind], name, verb], query);
  const pause = ({ reason }: Record<string, string>) =>
    post(path("pause", { reason })).then(() => `${name} is paused.`);
  const resume = () => post(path("resume")).then(() => `${name} is resumed.`);
  const run = async () => {
    const { instanceID, isStarted } = await post<RequestedRun>(path("run"));
    if (kind === "job") return `${name} is called as soon as no other call of it is in progress.`;
    return isStarted ? `${instanceID} has started.` : `${instanceID} starts as soon as the schedule allows it.`;
  };
  const backfill = async ({ since = "", until = "", concurrency = "" }: Record<string, string>) => {
    // It would be sent as null, which means the default.
    if (Number.isNaN(Number(concurrency))) throw new Error(`${concurrency} is not a number.`);
    const range = { since: since.trim(), until: until.trim() || undefined };
    const body = { ...range, concurrency: concurrency.trim() ? Number(concurrency) : undefined };
    const { controls } = await post<JobSchedule>(path("backfill"), body);
    return `The backfill of ${counted(controls.backfill?.times ?? 0, "time")} has begun.`;
  };
  return (
    <>
      {isPaused ? (
        <Action label="Resume" question={`Resume ${name}?`} run={resume} />
      ) : (
        <Action
          label="Pause"
          question={`Pause ${name}?`}
          detail={runsOnce ? "It is not called until it is resumed." : "Its times are skipped until it is resumed."}
          fields={[{ name: "reason", label: "A note for other operators" }]}
          run={pause}
        />
      )}
      <Action label="Run now" question={`Run ${name} now?`} detail="This is in addition to its own times." run={run} />
      {!runsOnce && (
        <Action
          label="Backfill"
          question={`Run ${name} for its past times?`}
          detail={
            kind === "job"
              ? "The job is called for each time in the range, even if it was called for that time before."
              : "Each time in the range that has no instance starts one."
          }
          fields={kind === "job" ? RANGE : [...RANGE, CONCURRENCY]}
          run={backfill}
        />
      )}
    </>
  );
}

const LastInstance = ({ app, of: { lastInstance: last } }: { app: string; of: Schedule }) => {
  if (!last) return NONE;
  if (!last.runtimeStatus) return <span class="muted">{last.instanceID} (purged)</span>;
  return (
    <>
      <Status of={{ runtimeStatus: last.runtimeStatus }} /> <InstanceLink app={app} id={last.instanceID} />
    </>
  );
};

export function Schedules({ app }: { app: string }) {
  const list = usePoll<{ schedules: Schedule[] }>(route(app, ["schedules"]));
  const mayWrite = useRole("write");
  const actions: Column<Schedule> = [
    "Actions",
    (it) => (
      <div class="tools">
        <ScheduleActions app={app} kind="schedule" name={it.name} isPaused={!!it.controls.pausedSince} />
      </div>
    ),
    "number",
  ];
  return (
    <Card title={`Schedules of ${app}`} tools={<a href={link("app", { app })}>Jobs are on the app's page</a>}>
      <Loaded from={list}>
        {({ schedules }) => (
          <Table
            rows={schedules}
            id={(it) => it.name}
            empty="No workflow or saga of this app has a schedule among its triggers."
            filter={["Name of a schedule", (it) => it.name]}
            columns={[
              ["State", (it) => <State of={it.controls} />, "narrow"],
              [
                "Schedule",
                (it) => (
                  <a class="strong" href={link("schedule", { app, id: it.name })}>
                    {it.name}
                  </a>
                ),
              ],
              ["Times", (it) => <code>{it.schedule}</code>, "wide-only"],
              ["Next", (it) => <Time at={it.nextTimes[0]} />, "narrow"],
              ["Last instance", (it) => <LastInstance app={app} of={it} />, "text"],
              ...(mayWrite ? [actions] : []),
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Backfill({ app, kind, name, of }: Subject & { of: NonNullable<Controls["backfill"]> }) {
  const cancel = () =>
    post(route(app, [ROUTES[kind], name, "backfill"]), undefined, "DELETE").then(() => "The backfill is cancelled.");
  const tools = of.status === "running" && (
    <Action
      label="Cancel backfill"
      isDestructive
      question={`Cancel the backfill of ${name}?`}
      detail="What has begun goes on."
      run={cancel}
    />
  );
  const done = of.run + of.existing;
  const facts: [string, string][] = [
    ["State", of.status],
    ["First time", toTheSecond(of.first)],
    ["Last time", toTheSecond(of.last)],
  ];
  if (kind === "schedule") facts.push(["Started", count(of.run)], ["Had their instance", count(of.existing)]);
  return (
    <Card title={`Backfill: ${count(done)} of ${counted(of.times, "time")}`} tools={tools}>
      <Progress label="Progress of the backfill" done={done} total={of.times} />
      <Facts facts={facts} />
    </Card>
  );
}

/** What the schedules of jobs and of workflows have in common. */
function Timetable({ of: { controls, nextTimes }, ...subject }: Subject & { of: JobSchedule }) {
  return (
    <>
      {controls.pausedSince && (
        <Notice tone="warn">
          It was paused <Time at={controls.pausedSince} />
          {controls.pauseReason ? `: ${controls.pauseReason}` : "."}
        </Notice>
      )}
      {controls.runRequestedAt && (
        <Notice tone="busy">
          A run was requested <Time at={controls.runRequestedAt} />, and still waits.
        </Notice>
      )}
      {controls.backfill && <Backfill {...subject} of={controls.backfill} />}
      <Card title="Next times">
        <Table
          rows={nextTimes}
          empty={controls.pausedSince ? "There are none while it is paused." : "There are none."}
          columns={[
            ["Time", toTheSecond],
            ["Due", (time) => <Time at={time} />, "number"],
          ]}
        />
      </Card>
      <Card title="Skipped times">
        <Table
          rows={controls.skipped}
          empty="No time was skipped."
          columns={[
            ["From", (it) => toTheSecond(it.since)],
            ["To", (it) => toTheSecond(it.until)],
            ["Why", (it) => REASONS[it.reason] ?? it.reason],
            ["Times", (it) => (it.count == null ? "too many to count" : count(it.count)), "number"],
          ]}
        />
      </Card>
    </>
  );
}

/** The page of one schedule or job. `facts` are those that only its kind has. */
function Screen<T extends JobSchedule>(
  props: Subject & { parent: [string, string]; facts?: (it: T) => ComponentChildren },
) {
  const { parent, facts, ...subject } = props;
  const { app, kind, name } = subject;
  const polled = usePoll<T>(route(app, [ROUTES[kind], name]));
  // The last answer about one that is gone would offer actions on it.
  const shown = polled.error?.status === 404 ? { error: polled.error } : polled;
  const controls = shown.data?.controls;
  return (
    <Page
      title={name}
      badge={controls && <State of={controls} />}
      parent={parent}
      cli={command(kind, "show", appOption(app), name.startsWith("-") && "--", name)}
      tools={controls && <ScheduleActions {...subject} isPaused={!!controls.pausedSince} />}
    >
      <Loaded from={shown}>
        {(it) => (
          <>
            {facts?.(it)}
            <Timetable {...subject} of={it} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

export function ScheduleScreen({ at: { app = "-", id = "" } }: { at: Parameters }) {
  const facts = (it: Schedule) => (
    <div class="head-facts">
      <Facts
        facts={[
          ["Workflow", <a href={link("workflows", { app, name: it.workflowName })}>{it.workflowName}</a>],
          ["Times", <code>{it.schedule}</code>],
          ["Overlap", it.overlap],
          ["Catches up", it.catchUpSeconds == null ? "the first missed time" : duration(it.catchUpSeconds * 1_000)],
          ["Times that wait", count(it.waiting)],
          ["Last instance", <LastInstance app={app} of={it} />],
        ]}
      />
    </div>
  );
  const parent: [string, string] = ["Schedules", link("workflows", { app, view: "schedules" })];
  return <Screen app={app} kind="schedule" name={id} parent={parent} facts={facts} />;
}

export const JobScreen = ({ at: { app = "-", id = "" } }: { at: Parameters }) => (
  <Screen app={app} kind="job" name={id} parent={[app, link("app", { app })]} />
);
