// The instances that have an error, grouped by its cause. Each group can be repaired at once.
import { route, usePoll } from "../../api";
import type { WorkflowFailures } from "../../messages";
import { Card, type Column, Loaded, Notice, Table, Time } from "../../parts";
import { here, useRole } from "../../place";
import { count } from "../../words";
import { BulkActions } from "./bulk";
import type { Filter } from "./filter";
import { errorText, hasEnded, InstanceLink, Status, Warnings } from "./status";

type Group = WorkflowFailures["groups"][number];

/** Grouping reads every instance that has an error. */
const GROUP_EVERY_MS = 10_000;

export function Failures({ app, filter }: { app: string; filter: Filter }) {
  const failures = usePoll<WorkflowFailures>(route(app, ["workflows", "failures"], filter), GROUP_EVERY_MS);
  const mayWrite = useRole("write");
  const cause = (it: Group) => (
    <>
      <a class="strong" href={here({ view: "", cause: it.cause })}>
        {errorText(it.error)}
      </a>
      <div class="muted">
        {it.workflowName}, such as <InstanceLink app={app} id={it.sampleID} />
      </div>
    </>
  );
  const actions: Column<Group> = [
    "Actions",
    (it) => (
      <BulkActions
        app={app}
        filter={{ ...Object.fromEntries(new URLSearchParams(it.query)), name: it.workflowName }}
        about={`the instances of ${it.workflowName}${Object.keys(filter).length > 0 ? " in this search" : ""} with an error like ${errorText(it.error)}`}
        verbs={["retry", "raise", hasEnded(it) ? "purge" : "terminate"]}
      />
    ),
    "number",
  ];
  return (
    <Card title={`Failures of ${app}, by cause`}>
      <Loaded from={failures}>
        {({ groups, all, warnings }) => (
          <>
            <Warnings of={failures.data} />
            {!all && !warnings?.length && (
              <Notice tone="warn">There are too many failures to count them all. Narrow the search.</Notice>
            )}
            <Table
              rows={groups}
              id={(it) => it.cause}
              empty={
                Object.keys(filter).length > 0 ? "No instance that matches has an error." : "No instance has an error."
              }
              columns={[
                ["State", (it) => <Status of={it} />, "narrow"],
                ["Cause", cause, "text"],
                ["Instances", (it) => count(it.count), "number"],
                ["First", (it) => <Time at={it.firstAt} />, "number wide-only"],
                ["Last", (it) => <Time at={it.lastAt} />, "number wide-only"],
                ...(mayWrite ? [actions] : []),
              ]}
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}
