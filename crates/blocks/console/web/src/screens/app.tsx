// One app: its problems, what it serves and uses, its breakers, jobs and instances.
import { Action } from "../action";
import { insight, post, route, usePoll } from "../api";
import { Charts } from "../charts";
import { appOf, type EdgeList, type ProblemList } from "../messages";
import { Badge, Card, Choice, type Column, Empty, Loaded, Page, Pages, Table, Time, useRegistry } from "../parts";
import { link, type Parameters, since, useRole } from "../place";
import { command, count, duration, NONE } from "../words";
import { Operations } from "./edges";
import { Problems } from "./problems";
import { Rollouts } from "./rollouts";
import { ScheduleActions } from "./schedules";
import { Instances } from "./system";

type Policy = {
  breakers: {
    forced: string;
    operations: { operation: string; phase: string; opened: number; waitMs: number }[];
  } | null;
};
type Job = {
  name: string;
  schedule?: string;
  nextTime?: string;
  runningSince?: string;
  lastResult?: { status: string; error?: string; attempt: number; time: string };
};
/** Each runtime has breakers of its own, and each is asked. */
const RUNTIMES_MAX = 20;
const VERBS = [
  ["open", "Open", "Every call fails at once, until the breaker is changed again."],
  ["close", "Close", "Every call goes through, however many fail."],
  ["auto", "Automatic", "The policy decides again."],
] as const;

function Breakers({ app, process, target }: { app: string; process: string; target: string }) {
  const runtime = `${app}@${process}`;
  // To a runtime, an id alone is an app of its own namespace.
  const callee = app.includes("/") && !target.includes("/") ? `default/${target}` : target;
  const policy = usePoll<Policy>(route(runtime, ["policies", callee]));
  const actions = VERBS.map(([verb, label, detail]) => (
    <Action
      label={label}
      isDestructive={verb === "open"}
      question={`Set the breaker from ${app} to ${target} to ${verb}, in ${process}?`}
      detail={detail}
      run={() => post(route(runtime, ["policies", callee, verb])).then(() => `The breaker is set to ${verb}.`)}
    />
  ));
  return (
    <Loaded from={policy}>
      {({ breakers }) =>
        !breakers ? (
          <Empty>
            No policy gives {target} a breaker in {process}.
          </Empty>
        ) : (
          <div class="reason">
            <div class="card-head">
              <p>
                <strong>{process}</strong>{" "}
                <Badge tone={breakers.forced === "auto" ? "plain" : "warn"}>
                  {breakers.forced === "auto" ? "automatic" : `forced ${breakers.forced}`}
                </Badge>
              </p>
              <div class="tools">{actions}</div>
            </div>
            <Table
              rows={breakers.operations}
              empty="No call was made yet."
              columns={[
                ["Operation", (it) => it.operation || "all", "text"],
                ["State", (it) => <Badge tone={it.phase === "closed" ? "good" : "bad"}>{it.phase}</Badge>],
                ["Times opened", (it) => count(it.opened), "number"],
                ["Next trial in", (it) => (it.waitMs ? duration(it.waitMs) : NONE), "number"],
              ]}
            />
          </div>
        )
      }
    </Loaded>
  );
}

function Jobs({ app, after }: { app: string; after?: string }) {
  const list = usePoll<{ jobs: Job[]; next: string | null }>(route(app, ["jobs"], { after }));
  const paused = usePoll<{ paused: string[] }>(route(app, ["job-schedules"])).data?.paused ?? [];
  const mayWrite = useRole("write");
  const actions: Column<Job> = [
    "Actions",
    (it) => (
      <div class="tools">
        <ScheduleActions
          app={app}
          kind="job"
          name={it.name}
          isPaused={paused.includes(it.name)}
          runsOnce={!it.schedule}
        />
      </div>
    ),
    "number",
  ];
  return (
    <Card title="Jobs" tools={<Pages after={after} next={list.data?.next ?? null} />}>
      <Loaded from={list}>
        {({ jobs }) => (
          <Table
            rows={jobs}
            id={(it) => it.name}
            empty="This app has no jobs. Add one with: outrigger job add"
            columns={[
              [
                "Job",
                (it) => (
                  <a class="strong" href={link("job", { app, id: it.name })}>
                    {it.name}
                  </a>
                ),
              ],
              ["Schedule", (it) => it.schedule ?? "once"],
              [
                "Next",
                (it) =>
                  it.runningSince ? (
                    <>
                      <Badge tone="good">running</Badge> began <Time at={it.runningSince} />
                    </>
                  ) : paused.includes(it.name) ? (
                    <Badge tone="warn">paused</Badge>
                  ) : (
                    <Time at={it.nextTime} />
                  ),
              ],
              [
                "Last result",
                ({ lastResult: it }) =>
                  it ? (
                    <>
                      <Badge tone={it.error ? "bad" : "good"}>{it.status}</Badge> {it.error}{" "}
                      <span class="muted">
                        attempt {it.attempt}, <Time at={it.time} />
                      </span>
                    </>
                  ) : (
                    NONE
                  ),
                "text",
              ],
              ...(mayWrite ? [actions] : []),
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function App({ at }: { at: Parameters }) {
  const app = at.app ?? "";
  const registry = useRegistry();
  const instances = registry.data?.instances.filter((it) => appOf(it) === app) ?? [];
  const problems = usePoll<ProblemList>(route("-", ["problems"])).data?.problems.filter((it) => it.app === app) ?? [];
  const targets =
    usePoll<EdgeList>(insight("edges", { app, kind: "call", since: since() })).data?.edges.map((it) => it.target) ?? [];
  const target = at.target ?? targets[0];
  const mayRead = useRole("read");
  const tools = (
    <>
      <a href={link("map", { near: app })}>Map</a>
      <a href={link("traces", { involving: app })}>Traces</a>
      <a href={link("events", { app })}>Events</a>
      {mayRead && <a href={link("workflows", { app })}>Workflows</a>}
    </>
  );
  return (
    <Page title={app} parent={["Overview", link("")]} cli={command("list")} tools={tools}>
      {problems.length > 0 && (
        <Card title="Problems">
          <Problems problems={problems} />
        </Card>
      )}
      <Rollouts app={app} />
      <Card title="What it serves">
        <Charts of={{ servedBy: app }} />
        <Operations of={{ servedBy: app }} />
      </Card>
      <Card title="What its runtime does">
        <Operations of={{ app }} />
      </Card>
      {target && instances.length > 0 && (
        <Card
          title={`Breakers for ${target}`}
          tools={<Choice label="Target" name="target" value={target} options={targets} />}
        >
          {instances.slice(0, RUNTIMES_MAX).map(({ process }) => (
            <Breakers key={process} app={app} process={process} target={target} />
          ))}
          {instances.length > RUNTIMES_MAX && (
            <Empty>
              These are the first {RUNTIMES_MAX} of {instances.length} instances.
            </Empty>
          )}
        </Card>
      )}
      {mayRead && instances.length > 0 && <Jobs app={app} after={at.after} />}
      <Card title="Instances">
        <Loaded from={registry}>{() => <Instances instances={instances} />}</Loaded>
      </Card>
    </Page>
  );
}
