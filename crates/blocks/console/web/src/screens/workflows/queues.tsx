// How many instances run and wait, for each workflow with a `flow` and each of its keys.
import { route, usePoll } from "../../api";
import type { WorkflowQueues } from "../../messages";
import { Card, Loaded, Table, Time } from "../../parts";
import { link } from "../../place";
import { count, NONE } from "../../words";

const HINDRANCES: Record<string, string> = {
  concurrency: "the concurrency limit",
  rate: "the rate limit",
  turn: "a worker",
};

export function Queues({ app }: { app: string }) {
  const list = usePoll<WorkflowQueues>(route(app, ["workflows", "queues"]), 10_000);
  return (
    <Card title={`Queues of ${app}`}>
      <Loaded from={list}>
        {({ queues, all }) => (
          <>
            <Table
              rows={queues}
              empty="No workflow with a flow has unfinished instances."
              filter={["Workflow or key", (it) => `${it.workflowName} ${it.key}`]}
              columns={[
                [
                  "Workflow",
                  (it) => (
                    <a class="strong" href={link("workflows", { app, name: it.workflowName })}>
                      {it.workflowName}
                    </a>
                  ),
                ],
                ["Key", (it) => it.key || NONE, "text"],
                ["Running", (it) => count(it.running), "number"],
                ["Waiting", (it) => count(it.waiting), "number"],
                ["For", (it) => HINDRANCES[it.waitsFor ?? ""] ?? it.waitsFor ?? NONE],
                ["Since", (it) => <Time at={it.waitingSince} />, "number wide-only"],
              ]}
            />
            {!all && <p class="legend">These are the longest queues, and their counts may be too low.</p>}
          </>
        )}
      </Loaded>
    </Card>
  );
}
