// State, locks, feature flags and configuration. A change names the version that the user saw, and fails if there is a newer one.
import { Fragment } from "preact";
import { Action } from "../action";
import { getExactly, metadataOf, post, route, usePoll } from "../api";
import type { Metadata } from "../messages";
import { appsIn, Badge, Card, Choice, Loaded, Page, Table, Time, useRegistry } from "../parts";
import { here, type Parameters, useSession } from "../place";
import { appOption, command, counted, NONE } from "../words";
import { Groups, Locks } from "./locks";
import { Shards } from "./shards";
import { Sites } from "./sites";
import { State } from "./state";

type Flag = {
  name: string;
  version: string;
  flag: {
    enabled: boolean;
    default?: unknown;
    description?: string;
    owner?: string;
    rules?: unknown[];
    rollout?: { variant: string; stopped?: { why: string } };
  };
};
type Version = { version: string; at: string; author?: string; note?: string; value?: string | null };
type Item = { value: string; version?: string };

const servesOnlyOff = (flag: Flag["flag"]): boolean =>
  (flag.default ?? "off") === "off" && !flag.rules?.length && (!flag.rollout || !!flag.rollout.stopped);
const isOn = (flag: Flag["flag"]): boolean => flag.enabled && !servesOnlyOff(flag);

/** The flag after `outrigger flag on`: a stopped roll-out is removed, and a flag that could only serve `off` serves `on`. */
function switchedOn(stored: Flag["flag"]): Flag["flag"] {
  const flag = { ...stored, enabled: true };
  if (flag.rollout?.stopped) delete flag.rollout;
  return servesOnlyOff(flag) ? { ...flag, default: "on" } : flag;
}

function Switch({ app, it: { name, version, flag } }: { app: string; it: Flag }) {
  const author = useSession().name;
  const word = isOn(flag) ? "off" : "on";
  const run = async ({ note }: Record<string, string>) => {
    const stored = await getExactly<Flag>(route(app, ["flags", name]));
    const changed = isOn(flag) ? { ...stored.flag, enabled: false } : switchedOn(stored.flag);
    await post(route(app, ["flags", name], { author, note, ifVersion: version }), changed);
    return `${name} is ${word}.`;
  };
  return (
    <Action
      label={`Switch ${word}`}
      question={`Switch ${name} ${word}?`}
      detail={
        word === "on" && flag.rollout?.stopped
          ? `Its roll-out has stopped: ${flag.rollout.stopped.why}. This ends the roll-out, and switches the flag on for all.`
          : undefined
      }
      fields={[{ name: "note", label: "Reason, for its history" }]}
      run={run}
    />
  );
}

function Flags({ app }: { app: string }) {
  const list = usePoll<Flag[]>(route(app, ["flags"]));
  const rollout = ({ flag: { rollout } }: Flag) =>
    rollout && `, roll-out of ${rollout.variant}${rollout.stopped ? ` stopped: ${rollout.stopped.why}` : ""}`;
  return (
    <Card title="Feature flags">
      <Loaded from={list}>
        {(flags) => (
          <Table
            rows={flags}
            id={(it) => it.name}
            empty="There are no flags. Add one with: outrigger flag set"
            columns={[
              [
                "State",
                (it) => <Badge tone={isOn(it.flag) ? "good" : "plain"}>{isOn(it.flag) ? "on" : "off"}</Badge>,
                "narrow",
              ],
              [
                "Flag",
                (it) => (
                  <>
                    <strong>{it.name}</strong>
                    <div class="muted">{it.flag.description}</div>
                  </>
                ),
                "text",
              ],
              [
                "Targeting",
                (it) => (
                  <>
                    {counted(it.flag.rules?.length ?? 0, "rule")}
                    {rollout(it)}
                  </>
                ),
                "wide-only",
              ],
              ["Owner", (it) => it.flag.owner || NONE, "wide-only"],
              ["Actions", (it) => <Switch app={app} it={it} />, "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function History({ app, store, name }: { app: string; store: string; name: string }) {
  const history = usePoll<Version[]>(route(app, ["configuration", store, name, "history"]));
  const author = useSession().name;
  const newest = history.data?.[0];
  const restore = (it: Version) => async () => {
    const ifVersion = newest?.value == null ? 0 : newest.version;
    await post(route(app, ["configuration", store]), {
      author,
      changes: [{ key: name, restore: it.version, ifVersion }],
    });
    return `${name} has the value of version ${it.version} again.`;
  };
  return (
    <Card title={`Versions of ${name}`} tools={<a href={here({ store: "", key: "" })}>Close</a>}>
      <Loaded from={history}>
        {(versions) => (
          <Table
            rows={versions}
            empty="This key has no history."
            columns={[
              ["Version", (it) => it.version, "narrow"],
              ["Value", (it) => (it.value == null ? "deleted" : <code>{it.value}</code>), "text"],
              [
                "Changed",
                (it) => (
                  <>
                    <Time at={it.at} /> {it.author && `by ${it.author}`} <span class="muted">{it.note}</span>
                  </>
                ),
              ],
              [
                "Actions",
                (it) =>
                  it !== newest &&
                  it.value != null && (
                    <Action
                      label="Roll back"
                      question={`Give ${name} the value of version ${it.version}?`}
                      detail={<code>{it.value}</code>}
                      run={restore(it)}
                    />
                  ),
                "number",
              ],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Configuration({ app, store }: { app: string; store: string }) {
  const items = usePoll<Record<string, Item>>(route(app, ["configuration", store]));
  return (
    <Card title={`Configuration in ${store}`}>
      <Loaded from={items}>
        {(all) => (
          <Table
            rows={Object.entries(all).sort(([a], [b]) => a.localeCompare(b))}
            filter={["Name of a value", ([key]) => key]}
            empty={`There are no values. Add one with: ${command("config", "set", store)}`}
            columns={[
              [
                "Key",
                ([key]) => (
                  <a class="strong" href={here({ store, key })}>
                    {key}
                  </a>
                ),
              ],
              ["Value", ([, it]) => <code>{it.value}</code>, "text"],
              ["Version", ([, it]) => it.version ?? NONE, "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Data({ at }: { at: Parameters }) {
  const apps = appsIn(useRegistry().data);
  const app = at.app ?? apps[0] ?? "-";
  const components = usePoll<Metadata>(metadataOf(app), 10_000).data?.components ?? [];
  const stores = (kind: string) => components.filter((it) => it.type.startsWith(`${kind}.`));
  return (
    <Page
      title="Data"
      cli={command("flag", "list", appOption(app))}
      tools={<Choice label="As seen by the app" name="app" value={app} options={apps} />}
    >
      <Flags app={app} />
      {at.store && at.key && <History app={app} store={at.store} name={at.key} />}
      {stores("configuration").map(({ name }) => (
        <Configuration key={name} app={app} store={name} />
      ))}
      {stores("state")
        .filter((it) => !it.capabilities?.includes("SHARD"))
        .map(({ name, type }) => (
          <Fragment key={name}>
            <State app={app} store={name} at={at} />
            {type === "state.sharded" && <Shards app={app} store={name} />}
            {type === "state.replicated" && <Sites app={app} store={name} />}
          </Fragment>
        ))}
      {stores("lock").map(({ name }) => (
        <Fragment key={name}>
          <Locks app={app} store={name} at={at} />
          <Groups app={app} store={name} at={at} />
        </Fragment>
      ))}
    </Page>
  );
}
