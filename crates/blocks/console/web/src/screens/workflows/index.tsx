// The workflows of an app: which app, and which view of them.
import { insight, usePoll } from "../../api";
import type { EdgeList } from "../../messages";
import { appsIn, Choice, Find, Loaded, Notice, Page, Tabs, useRegistry } from "../../parts";
import { link, type Parameters } from "../../place";
import { appOption, command } from "../../words";
import { Schedules } from "../schedules";
import { Batches } from "./batches";
import { Failures } from "./failures";
import { described, filterOf, optionsOf, Search, strayIn } from "./filter";
import { Instances, Stuck } from "./instances";
import { Queues } from "./queues";

/** `cli` is the command that shows the same. */
const VIEWS = [
  { name: "", label: "Instances", cli: ["workflow", "list"], hasSearch: true },
  { name: "failures", label: "Failures", cli: ["workflow", "failures"], hasSearch: true },
  { name: "batches", label: "Batches", cli: ["workflow", "batch", "list"], hasSearch: false },
  { name: "schedules", label: "Schedules", cli: ["schedule", "list"], hasSearch: false },
  { name: "queues", label: "Queues", cli: ["workflow", "queues"], hasSearch: false },
] as const;

function View({ app, view, at }: { app: string; view: string; at: Parameters }) {
  if (view === "batches") return <Batches app={app} after={at.after} />;
  if (view === "schedules") return <Schedules app={app} />;
  if (view === "queues") return <Queues app={app} />;
  const stray = strayIn(at);
  if (stray) return <Notice tone="bad">The address has "{stray}", which is not a condition. Remove it above.</Notice>;
  const filter = filterOf(at);
  if (view === "failures") return <Failures app={app} filter={filter} />;
  const conditions = described(filter);
  return (
    <>
      {!conditions && <Stuck app={app} />}
      <Instances key={`${app} ${conditions}`} app={app} filter={filter} after={at.after} />
    </>
  );
}

export function Workflows({ at }: { at: Parameters }) {
  const registry = useRegistry();
  const apps = appsIn(registry.data);
  const traffic = usePoll<EdgeList>(insight("edges", { since: "30d" }), 60_000);
  const busy = traffic.data?.edges.find(
    (it) => ["workflow", "activity"].includes(it.kind) && apps.includes(it.app),
  )?.app;
  const app = at.app ?? busy ?? (traffic.data || traffic.error ? apps[0] : undefined) ?? "";
  const view = VIEWS.find((it) => it.name === at.view) ?? VIEWS[0];
  const ended = traffic.data?.edges.filter((it) => it.kind === "workflow" && it.app === app) ?? [];
  const options = view.hasSearch && !strayIn(at) ? optionsOf(filterOf(at)) : [];
  const tools = (
    <>
      <Find label="Id of an instance" to={(id) => link(id ? "workflow" : "workflows", { app, id })} />
      <Choice label="App" name="app" value={app} options={apps} />
    </>
  );
  return (
    <Page title="Workflows" cli={command(...view.cli, ...options, app && appOption(app))} tools={tools}>
      <div class="views">
        <Tabs name="view" value={view.name} tabs={VIEWS.map((it) => [it.name, it.label])} />
      </div>
      {view.hasSearch && <Search at={at} names={ended.map((it) => it.target)} />}
      {app ? (
        <View app={app} view={view.name} at={at} />
      ) : (
        <Loaded from={{ error: registry.error }}>{() => null}</Loaded>
      )}
    </Page>
  );
}
