// The instances that match a search, and the actions on them.
import { useState } from "preact/hooks";
import { route, usePoll } from "../../api";
import { now } from "../../clock";
import type { WorkflowCount, WorkflowPage } from "../../messages";
import { Card, type Column, Loaded, Pages, Table, Tabs, Time } from "../../parts";
import { useRole } from "../../place";
import { appOption, command, count, counted, duration } from "../../words";
import { BulkActions } from "./bulk";
import type { Filter } from "./filter";
import { errorText, hasEnded, InstanceLink, Status, Tags, Warnings } from "./status";

type Row = WorkflowPage["workflows"][number];

const STATES = ["Running", "Failed", "Completed", "Suspended", "Terminated", "Pending", "Stalled"];
const TABS: [string, string][] = [["", "All"], ...STATES.map((it): [string, string] => [it.toUpperCase(), it])];
/** A count reads the index of every instance that matches. */
const COUNT_EVERY_MS = 60_000;

export function Stuck({ app }: { app: string }) {
  type Answer = { workflows: { instanceID: string; workflowName: string; why: string }[] };
  const stuck = usePoll<Answer>(route(app, ["workflows", "stuck"]), 10_000).data?.workflows ?? [];
  if (stuck.length === 0) return null;
  return (
    <Card title="Making no progress">
      <Table
        rows={stuck}
        first={5}
        empty=""
        columns={[
          ["Instance", (it) => <InstanceLink app={app} id={it.instanceID} />, "text"],
          ["Workflow", (it) => it.workflowName],
          ["Why", (it) => it.why, "text"],
        ]}
      />
    </Card>
  );
}

/** The column in which rows are selected. */
function checkboxes(rows: Row[], selected: string[], select: (ids: string[]) => void): Column<Row> {
  const box = (label: string, ids: string[]) => (
    <input
      type="checkbox"
      aria-label={label}
      checked={ids.every((id) => selected.includes(id))}
      onChange={(event) => {
        const others = selected.filter((id) => !ids.includes(id));
        select(event.currentTarget.checked ? [...others, ...ids] : others);
      }}
    />
  );
  const all = rows.map((it) => it.instanceID);
  return [box("Select this page", all), (it) => box(`Select ${it.instanceID}`, [it.instanceID]), "narrow"];
}

function columnsOf(app: string, rows: Row[]): Column<Row>[] {
  const tags: Column<Row> = ["Tags", (it) => <Tags app={app} tags={it.tags} />, "wide-only"];
  const customStatus: Column<Row> = ["Custom status", (it) => it.customStatus, "text wide-only"];
  const error: Column<Row> = ["Error", (it) => it.error && errorText(it.error), "text"];
  const took = (it: Row) => (hasEnded(it) ? Date.parse(it.lastUpdatedAt) : now()) - Date.parse(it.createdAt);
  return [
    ["State", (it) => <Status of={it} />, "narrow"],
    ["Instance", (it) => <InstanceLink app={app} id={it.instanceID} />, "text"],
    ["Workflow", (it) => it.workflowName],
    ...(rows.some((it) => Object.keys(it.tags ?? {}).length > 0) ? [tags] : []),
    ...(rows.some((it) => it.customStatus) ? [customStatus] : []),
    ...(rows.some((it) => it.error) ? [error] : []),
    ["Duration", (it) => duration(took(it)), "number"],
    ["Began", (it) => <Time at={it.createdAt} />, "number wide-only"],
  ];
}

/** The selection lasts as long as this component, also when a selected row leaves the page. */
export function Instances({ app, filter, after }: { app: string; filter: Filter; after?: string }) {
  const [selected, select] = useState<string[]>([]);
  const mayWrite = useRole("write");
  const list = usePoll<WorkflowPage>(route(app, ["workflows"], { ...filter, order: "newest", after }));
  const rows = list.data?.workflows ?? [];
  const next = list.data?.next ?? null;
  const isFiltered = Object.keys(filter).length > 0;
  const hasPages = !!(after || next);
  const total = usePoll<WorkflowCount>(
    isFiltered && hasPages ? route(app, ["workflows", "count"], filter) : null,
    COUNT_EVERY_MS,
  ).data;

  let scope = isFiltered ? "All that match" : "All instances";
  if (!hasPages) scope = counted(rows.length, "instance");
  if (total) scope = `${total.all ? "" : "At least "}${counted(total.count, "instance")}`;
  let empty = `This app has no instances. Choose another app, or start one with: ${command("workflow", "start", "NAME", appOption(app))}`;
  if (isFiltered || after) empty = next ? "No instance on this page matches. Try the next." : "No instance matches.";
  const tools = (
    <>
      <Pages after={after} next={next} />
      <Tabs name="status" value={filter.status?.toUpperCase()} tabs={TABS} />
    </>
  );
  return (
    <Card title={`Instances of ${app}`} tools={tools}>
      {(rows.length > 0 || hasPages || selected.length > 0) && (
        <div class="card-head reason">
          {selected.length > 0 ? (
            <>
              <strong>{count(selected.length)} selected</strong>
              <button type="button" class="quiet" onClick={() => select([])}>
                Clear
              </button>
              <BulkActions app={app} ids={selected} />
            </>
          ) : (
            <>
              <span class="muted">{scope}</span>
              <BulkActions app={app} filter={filter} />
            </>
          )}
        </div>
      )}
      <Warnings of={list.data} />
      <Loaded from={list}>
        {() => (
          <Table
            rows={rows}
            id={(it) => it.instanceID}
            empty={empty}
            columns={[...(mayWrite ? [checkboxes(rows, selected, select)] : []), ...columnsOf(app, rows)]}
          />
        )}
      </Loaded>
    </Card>
  );
}
