// Batches, which apply one action to many instances: their list, and the progress of one.
import { Action } from "../../action";
import { post, route, usePoll } from "../../api";
import { now } from "../../clock";
import type { Batch, BatchPage } from "../../messages";
import { Badge, Card, Facts, Loaded, Notice, Page, Pages, Progress, Table, Time, type Tone } from "../../parts";
import { link, type Parameters } from "../../place";
import { appOption, command, count, counted, duration, utc } from "../../words";
import { InstanceLink } from "./status";

const TONES: Record<Batch["state"], Tone> = {
  running: "busy",
  cancelling: "warn",
  cancelled: "warn",
  completed: "good",
};

const dealtWith = (it: Batch) => it.done + it.skipped + it.failed;
const share = (it: Batch) => `${count(dealtWith(it))} of ${it.isTotalComplete ? "" : "at least "}${count(it.total)}`;
const State = ({ of }: { of: Batch }) => <Badge tone={of.failed > 0 ? "bad" : TONES[of.state]}>{of.state}</Badge>;
const Bar = ({ of }: { of: Batch }) => <Progress label="Progress" done={dealtWith(of)} total={of.total} />;

export function Batches({ app, after }: { app: string; after?: string }) {
  const list = usePoll<BatchPage>(route(app, ["workflow-batches"], { after }));
  return (
    <Card title={`Batches of ${app}`} tools={<Pages after={after} next={list.data?.next ?? null} />}>
      <Loaded from={list}>
        {({ batches }) => (
          <Table
            rows={batches}
            id={(it) => it.batchID}
            empty="No action on many instances has run in the last seven days."
            columns={[
              ["State", (it) => <State of={it} />, "narrow"],
              [
                "Batch",
                (it) => (
                  <a class="strong" href={link("batch", { app, id: it.batchID })}>
                    {it.action} {it.selection}
                  </a>
                ),
                "text",
              ],
              [
                "Progress",
                (it) => (
                  <>
                    <Bar of={it} /> {share(it)}
                  </>
                ),
                "narrow",
              ],
              ["Failed", (it) => <span class={it.failed ? "failing" : "muted"}>{count(it.failed)}</span>, "number"],
              ["Started by", (it) => it.startedBy, "text wide-only"],
              ["Began", (it) => <Time at={it.createdAt} />, "number wide-only"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Details({ app, it }: { app: string; it: Batch }) {
  const end = it.endedAt ? Date.parse(it.endedAt) : now();
  return (
    <>
      <div class="head-facts">
        <Facts
          facts={[
            ["Action", it.action],
            ["Selection", it.selection],
            ["Started by", it.startedBy],
            ["Began", utc(it.createdAt)],
            ["Duration", duration(Math.max(0, end - Date.parse(it.createdAt)))],
          ]}
        />
      </div>
      {it.reason && <Notice tone="warn">{it.reason}</Notice>}
      <Card title={`Progress: ${share(it)}`}>
        <Bar of={it} />
        <Facts
          facts={[
            ["Done", count(it.done)],
            ["Skipped", count(it.skipped)],
            ["Failed", count(it.failed)],
          ]}
        />
        <p class="legend">
          An instance is skipped if the action did not apply when its turn came.
          {it.action === "retry" && (
            <>
              {" "}
              A retried instance may fail again, so look at the{" "}
              <a href={link("workflows", { app, view: "failures" })}>failures</a> afterwards.
            </>
          )}
        </p>
      </Card>
      {it.errors.length > 0 && (
        <Card title={it.failed > it.errors.length ? `The first of ${counted(it.failed, "error")}` : "Errors"}>
          <Table
            rows={it.errors}
            empty=""
            columns={[
              ["Instance", (error) => <InstanceLink app={app} id={error.instanceID} />, "text"],
              ["Error", ({ error }) => error, "text"],
            ]}
          />
        </Card>
      )}
    </>
  );
}

export function BatchScreen({ at: { app = "-", id = "" } }: { at: Parameters }) {
  const batch = usePoll<Batch>(route(app, ["workflow-batches", id]), 1_000);
  const cancel = async () => {
    const { state } = await post<Batch>(route(app, ["workflow-batches", id, "cancel"]));
    return state === "completed" ? "The batch had completed already." : "The batch is cancelled.";
  };
  const tools = batch.data?.state === "running" && (
    <Action
      label="Cancel batch"
      isDestructive
      question="Cancel this batch?"
      detail="It finishes the instances in progress, and undoes nothing."
      run={cancel}
    />
  );
  return (
    <Page
      title={id}
      badge={batch.data && <State of={batch.data} />}
      parent={["Batches", link("workflows", { app, view: "batches" })]}
      cli={command("workflow", "batch", "show", appOption(app), id)}
      tools={tools}
    >
      <Loaded from={batch}>{(it) => <Details app={app} it={it} />}</Loaded>
    </Page>
  );
}
