// The actor types with their hosts; of one type, the active actors and the reminders; of one actor, the state.
import { route, usePoll } from "../api";
import { parseExactly } from "../json";
import { appsIn, Badge, Card, Empty, Loaded, Notice, Page, Pages, Table, Time, useRegistry } from "../parts";
import { link, type Parameters } from "../place";
import { appOption, command, count, duration, NONE } from "../words";

type Host = { type: string; app: string; host: string | null; slots: number; active: number | null };
type Active = { id: string; host: string; turn: string | null; seconds: number; waiting: number; timers: number };
type Reminder = { actorID: string; name: string; nextTime?: string; period?: string; lastFailure?: string };
type State = { entries: { key: string; value: unknown }[]; next: string | null };
type Of = { app: string; type: string };
const SHOWN_CHARACTERS = 2_000;
const exactly = (text: string) => parseExactly(text) as State;
/** What the names of an app's namespace begin with. */
const namespaceOf = (app: string) => app.slice(0, app.indexOf("/") + 1);

function Hosts({ through }: { through: string }) {
  const namespace = namespaceOf(through);
  const listed = usePoll<{ hosts: Host[] }>(route(through, ["actors"]));
  return (
    <Card title={namespace ? `Types in ${namespace.slice(0, -1)}` : "Types"}>
      <Loaded from={listed}>
        {({ hosts }) => (
          <Table
            rows={hosts}
            empty="No app has named an actor type."
            columns={[
              ["Type", ({ app, type }) => <a href={link("actor", { app: namespace + app, type })}>{type}</a>, "text"],
              ["App", (it) => it.app],
              ["Host", (it) => it.host ?? <Badge tone="warn">none</Badge>],
              ["Slots", (it) => count(it.slots), "number"],
              ["Active", (it) => (it.active === null ? NONE : count(it.active)), "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Actors() {
  const byNamespace = new Map(appsIn(useRegistry().data).map((app) => [namespaceOf(app), app]));
  return (
    <Page title="Actors" cli="outrigger actor list">
      {byNamespace.size === 0 && <Empty>No app is running.</Empty>}
      {[...byNamespace].map(([namespace, app]) => (
        <Hosts key={namespace} through={app} />
      ))}
    </Page>
  );
}

function ActiveActors({ app, type }: Of) {
  const listed = usePoll<{ active: number; actors: Active[]; unanswered: string[] }>(route(app, ["actors", type]));
  return (
    <Card title={listed.data ? `${count(listed.data.active)} active` : "Active"}>
      {listed.data?.unanswered.map((host) => (
        <Notice key={host} tone="warn">
          The host {host} has not answered.
        </Notice>
      ))}
      <Loaded from={listed}>
        {({ actors }) => (
          <Table
            rows={actors}
            filter={["Find an id", (it) => it.id]}
            empty="An actor becomes active when it is called."
            columns={[
              ["Id", ({ id }) => <a href={link("actor", { app, type, id })}>{id}</a>, "text"],
              ["Host", (it) => it.host],
              ["Turn", (it) => it.turn ?? <span class="muted">idle</span>, "text"],
              ["For", (it) => duration(it.seconds * 1_000), "number"],
              ["Waiting", (it) => count(it.waiting), "number"],
              ["Timers", (it) => count(it.timers), "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Reminders({ app, type, at }: Of & { at: Parameters }) {
  const after = at.list === "reminders" ? at.after : undefined;
  const path = route(app, ["actors", type, "reminders"], { id: at.id, after });
  const page = usePoll<{ reminders: Reminder[]; next: string | null }>(path, 10_000);
  return (
    <Card title="Reminders" tools={<Pages list="reminders" after={after} next={page.data?.next ?? null} />}>
      <Loaded from={page}>
        {({ reminders }) => (
          <Table
            rows={reminders}
            filter={["Find an id or a name", (it) => `${it.actorID} ${it.name}`]}
            empty="There are none."
            columns={[
              ["Actor", ({ actorID: id }) => <a href={link("actor", { app, type, id })}>{id}</a>, "text"],
              ["Name", (it) => it.name, "text"],
              ["Next", (it) => (it.nextTime ? <Time at={it.nextTime} /> : NONE)],
              ["Period", (it) => it.period ?? NONE],
              ["Last failure", (it) => (it.lastFailure ? <span class="failing">{it.lastFailure}</span> : NONE), "text"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function StateOf({ app, type, id, at }: Of & { id: string; at: Parameters }) {
  const after = at.list === "state" ? at.after : undefined;
  const page = usePoll<State>(route(app, ["actors", type, id, "state"], { after }), 5_000, exactly);
  return (
    <Card title="State" tools={<Pages list="state" after={after} next={page.data?.next ?? null} />}>
      <Loaded from={page}>
        {({ entries }) => (
          <Table
            rows={entries}
            empty="It has saved nothing."
            columns={[
              ["Key", (it) => it.key, "text"],
              ["Value", (it) => <code>{JSON.stringify(it.value).slice(0, SHOWN_CHARACTERS)}</code>, "text"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

/** A type, or with an id one actor. */
export function Actor({ at }: { at: Parameters }) {
  const { app = "", type = "", id } = at;
  const cli = command("actor", id ? "state" : "list", type, id, appOption(app));
  return (
    <Page title={id ?? type} parent={id ? [type, link("actor", { app, type })] : ["Actors", link("actors")]} cli={cli}>
      {id ? <StateOf app={app} type={type} id={id} at={at} /> : <ActiveActors app={app} type={type} />}
      <Reminders app={app} type={type} at={at} />
    </Page>
  );
}
