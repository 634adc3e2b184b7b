// The latest rollout of each app: its share, what it waits for, and how its versions do.
import { Action } from "../action";
import { post, route, usePoll } from "../api";
import { Badge, Card, Facts, Notice, Table, Time } from "../parts";
import { useRole } from "../place";
import { count, duration, NONE } from "../words";

type Outcomes = { side: string; ready: boolean; kind: string; count: number; failed: number; p99Ms: number | null };
type Status = {
  app: string;
  version: string;
  phase: string;
  percent: number;
  steps: string;
  since: string;
  waitsFor: string | null;
  cause: string | null;
  outcomes: Outcomes[];
};

const isRunning = (it: Status) => !["done", "rolledBack"].includes(it.phase);
/** The name of its app, as the other screens spell it. */
const appOf = (it: Status) => it.app.replace(/^([^.]*)\.(.*)$/, "$2/$1");

function Rollout({ status }: { status: Status }) {
  const { app, version, phase, percent, steps, since, waitsFor, cause, outcomes } = status;
  const run = (verb: string, outcome: string) => () =>
    post(route("-", ["rollouts", app.includes(".") ? app : `${app}.default`, verb])).then(() => outcome);
  const tools = isRunning(status) && (
    <>
      <Action label="Promote" question={`End this step of ${version}?`} run={run("promote", `${version} goes on.`)} />
      <Action
        label="Roll back"
        isDestructive
        question={`Take all work away from ${version}?`}
        run={run("abort", `${version} is rolled back.`)}
      />
    </>
  );
  const badge =
    phase === "rolledBack" ? (
      <Badge tone="bad">rolled back</Badge>
    ) : (
      <Badge tone={phase === "checking" ? "warn" : "good"}>{phase}</Badge>
    );
  return (
    <Card title={`Rollout of ${appOf(status)} ${version}`} tools={tools}>
      <Facts
        facts={[
          ["Phase", badge],
          ["Share", `${percent} %`],
          ["Steps", steps],
          ["Since", <Time at={since} />],
          ["Waits for", waitsFor ?? NONE],
        ]}
      />
      {cause && <Notice tone="bad">{cause}</Notice>}
      {isRunning(status) && (
        <Table
          rows={outcomes.filter((it) => it.count > 0)}
          empty="Neither version has had work in this step."
          columns={[
            ["Version", (it) => (it.side === "new" ? version : "the old one")],
            ["Kind", (it) => it.kind],
            ["Count", (it) => count(it.count), "number"],
            ["Failed", (it) => count(it.failed), "number"],
            ["p99", (it) => (it.p99Ms === null ? NONE : duration(it.p99Ms)), "number"],
          ]}
        />
      )}
    </Card>
  );
}

/** That of `app`, or else all that are running. */
export function Rollouts({ app }: { app?: string }) {
  const all = usePoll<{ rollouts: Status[] }>(useRole("read") ? route("-", ["rollouts"]) : null).data?.rollouts ?? [];
  const shown = all.filter((it) => (app ? appOf(it) === app : isRunning(it)));
  return (
    <>
      {shown.map((it) => (
        <Rollout key={it.app} status={it} />
      ))}
    </>
  );
}
