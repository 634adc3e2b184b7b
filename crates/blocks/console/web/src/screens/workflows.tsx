// The instances of an app's workflows.
import { insight, route, usePoll } from "../api";
import { now } from "../clock";
import type { EdgeList } from "../messages";
import { appsIn, Card, Choice, Find, Loaded, Page, Pages, Table, Tabs, Time, useRegistry } from "../parts";
import { here, link, type Parameters } from "../place";
import { appOption, command, duration } from "../words";
import { hasEnded, type Instance, Status } from "./workflow";

const STATES = ["Running", "Failed", "Completed", "Suspended", "Terminated", "Pending", "Stalled"];
const TABS: [string, string][] = [["", "All"], ...STATES.map((it): [string, string] => [it.toUpperCase(), it])];

export function Workflows({ at }: { at: Parameters }) {
  const registry = useRegistry();
  const apps = appsIn(registry.data);
  const traffic = usePoll<EdgeList>(insight("edges", { since: "30d" }), 60_000);
  const busy = traffic.data?.edges.find(
    (it) => ["workflow", "activity"].includes(it.kind) && apps.includes(it.app),
  )?.app;
  const app = at.app ?? busy ?? (traffic.data || traffic.error ? apps[0] : undefined) ?? "";
  const { status, name, after } = at;
  const list = usePoll<{ workflows: Instance[]; next: string | null }>(
    app && route(app, ["workflows"], { order: "newest", status, name, after }),
  );
  const stuck =
    usePoll<{ workflows: { instanceID: string; workflowName: string; why: string }[] }>(
      app && route(app, ["workflows", "stuck"]),
      10_000,
    ).data?.workflows ?? [];
  const open = (it: { instanceID: string }) => (
    <a class="strong" href={link("workflow", { app, id: it.instanceID })}>
      {it.instanceID}
    </a>
  );
  const ended = traffic.data?.edges.filter((it) => it.kind === "workflow" && it.app === app) ?? [];
  const names = [...ended.map((it) => it.target), ...(list.data?.workflows.map((it) => it.workflowName) ?? [])];
  const tools = (
    <>
      <Find label="Id of an instance" to={(id) => link(id ? "workflow" : "workflows", { app, id })} />
      <Find label="Name of a workflow" value={name} suggestions={names} to={(name) => here({ name, after: "" })} />
      <Choice label="App" name="app" value={app} options={apps} />
    </>
  );
  return (
    <Page
      title="Workflows"
      cli={command("workflow", "list", status && `--status=${status}`, name && `--name=${name}`, app && appOption(app))}
      tools={tools}
    >
      {stuck.length > 0 && (
        <Card title="Making no progress">
          <Table
            rows={stuck}
            empty=""
            columns={[
              ["Instance", open, "text"],
              ["Workflow", (it) => it.workflowName],
              ["Why", (it) => it.why, "text"],
            ]}
          />
        </Card>
      )}
      <Card
        title={`Instances of ${app}`}
        tools={
          <>
            <Pages after={after} next={list.data?.next ?? null} />
            <Tabs name="status" value={status} tabs={TABS} />
          </>
        }
      >
        <Loaded from={app ? list : { error: registry.error }}>
          {({ workflows }) => (
            <Table
              rows={workflows}
              id={(it) => it.instanceID}
              empty={
                status || name || after
                  ? "No instance matches."
                  : `This app has no instances. Choose another app, or start one with: ${command("workflow", "start", "NAME", appOption(app))}`
              }
              columns={[
                ["State", (it) => <Status of={it} />, "narrow"],
                ["Instance", open, "text"],
                ["Workflow", (it) => it.workflowName],
                [
                  "Duration",
                  (it) => duration((hasEnded(it) ? Date.parse(it.lastUpdatedAt) : now()) - Date.parse(it.createdAt)),
                  "number",
                ],
                ["Began", (it) => <Time at={it.createdAt} />, "number wide-only"],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
