// Event streams, their events, and how far their projections have come.
import { Action } from "../action";
import { metadataOf, post, route, usePoll } from "../api";
import { parseExactly } from "../json";
import type { Metadata } from "../messages";
import { appsIn, Badge, Card, Choice, Empty, Find, Loaded, Page, Pages, Table, Time, useRegistry } from "../parts";
import { here, link, type Parameters } from "../place";
import { appOption, command, count, counted } from "../words";

type Topic = { app: string; pubsub: string; topic: string };
type Listed = { stream: string; version: number; updatedAt: string; deleted: boolean };
type Group = { group: string; lag: number; failed: number; paused: boolean };
type Event = { id: string; type: string; time: string; streamversion: number; data: unknown };
type History = { events: Event[]; latestVersion: number; next: number | null };
const PAGE = 50;
const SHOWN_CHARACTERS = 2_000;
const exactly = (text: string) => parseExactly(text) as History;

function Projections({ app, pubsub, topic }: Topic) {
  const details = usePoll<{ published: number; groups: Group[] }>(route(app, ["topics", pubsub, topic]));
  const rebuild = (group: string) => async () => {
    const { events } = await post<{ events: number }>(route(app, ["projections", pubsub, topic, group, "rebuild"]));
    return `${group} gets ${counted(events, "event")} again.`;
  };
  if (details.error?.status === 404) return null;
  return (
    <Card title={`Projections of ${topic}`} tools={<a href={link("topic", { app, pubsub, topic })}>The topic</a>}>
      <Loaded from={details}>
        {({ published, groups }) => (
          <Table
            rows={groups}
            id={(it) => it.group}
            empty="A projection is a subscription to this topic."
            columns={[
              [
                "Group",
                (it) => (
                  <>
                    <strong>{it.group}</strong> {it.paused && <Badge tone="warn">paused</Badge>}
                  </>
                ),
                "text",
              ],
              ["Handled", (it) => `${count(Math.max(0, published - it.lag))} of ${count(published)}`, "number"],
              ["Failing", (it) => <span class={it.failed ? "failing" : "muted"}>{count(it.failed)}</span>, "number"],
              [
                "Actions",
                ({ group }) => (
                  <Action
                    label="Rebuild"
                    isDestructive
                    question={`Deliver all events of ${topic} to ${group} again?`}
                    detail="Empty its view first. If it is paused, it is resumed."
                    run={rebuild(group)}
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

function StreamList({ app, pubsub, topic, at }: Topic & { at: Parameters }) {
  const list = `${pubsub}/${topic}`;
  const { prefix, after } = at.list === list ? at : ({} as Parameters);
  const path = route(app, ["streams", pubsub, topic], { prefix, after, limit: PAGE });
  const page = usePoll<{ streams: Listed[]; next: string | null }>(path, 5_000);
  return (
    <Card
      title={`Streams in ${topic} of ${pubsub}`}
      tools={
        <>
          <Find label="Name begins with" value={prefix} to={(prefix) => here({ list, prefix, after: "" })} />
          <Pages list={list} after={after} next={page.data?.next ?? null} />
        </>
      }
    >
      <Loaded from={page}>
        {({ streams }) => (
          <Table
            rows={streams}
            id={(it) => it.stream}
            empty="A stream appears with its first event."
            columns={[
              [
                "Stream",
                ({ stream: id, deleted }) =>
                  deleted ? (
                    <>
                      {id} <Badge tone="plain">deleted</Badge>
                    </>
                  ) : (
                    <a class="strong" href={link("stream", { app, pubsub, topic, id })}>
                      {id}
                    </a>
                  ),
                "text",
              ],
              ["Version", (it) => count(it.version), "number"],
              ["Last event", (it) => <Time at={it.updatedAt} />, "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function OfBroker({ app, pubsub, at }: Omit<Topic, "topic"> & { at: Parameters }) {
  const list = usePoll<{ topics: string[] }>(route(app, ["streams", pubsub]), 10_000);
  if (list.error?.status === 501)
    return <Empty>Another system keeps the topics of {pubsub}, so it has no streams.</Empty>;
  return (
    <Loaded from={list}>
      {({ topics }) =>
        topics.length ? (
          topics.flatMap((topic) => [
            <StreamList key={`s ${topic}`} app={app} pubsub={pubsub} topic={topic} at={at} />,
            <Projections key={`p ${topic}`} app={app} pubsub={pubsub} topic={topic} />,
          ])
        ) : (
          <Empty>The component {pubsub} lists no topic in its setting streams.</Empty>
        )
      }
    </Loaded>
  );
}

export function Streams({ at }: { at: Parameters }) {
  const apps = appsIn(useRegistry().data);
  const app = at.app ?? apps[0] ?? "-";
  const metadata = usePoll<Metadata>(metadataOf(app), 10_000);
  return (
    <Page
      title="Streams"
      cli={command("stream", "list", "PUBSUB", "TOPIC", appOption(app))}
      tools={<Choice label="As seen by the app" name="app" value={app} options={apps} />}
    >
      <Loaded from={metadata}>
        {({ components = [] }) => {
          const brokers = components.filter((it) => it.type.startsWith("pubsub."));
          if (!brokers.length) return <Empty>This app has no broker.</Empty>;
          return brokers.map(({ name }) => <OfBroker key={name} app={app} pubsub={name} at={at} />);
        }}
      </Loaded>
    </Page>
  );
}

export function Stream({ at }: { at: Parameters }) {
  const { app = "-", pubsub = "", topic = "", id = "", after, asOf } = at;
  const path = route(app, ["streams", pubsub, topic, id], { from: after || 1, asOf, limit: PAGE });
  const page = usePoll(path, 2_000, exactly);
  return (
    <Page
      title={id}
      parent={["Streams", link("streams", { app })]}
      cli={command("stream", "read", pubsub, topic, id, appOption(app))}
    >
      <Card
        title={`Events in ${topic}, of ${count(page.data?.latestVersion ?? 0)} in all`}
        tools={
          <>
            <Find label="From version" value={after} to={(after) => here({ after })} />
            <Find
              label="As of a time, or 1h ago"
              value={asOf}
              to={(asOf) => here({ asOf: asOf.replace(/ ago$/, "") })}
            />
            <Pages after={after} next={page.data?.next ?? null} />
          </>
        }
      >
        <Loaded from={page}>
          {({ events }) => (
            <Table
              rows={events}
              empty="There are no such events."
              columns={[
                ["Version", (it) => count(it.streamversion), "narrow"],
                ["Time", (it) => <Time at={it.time} />],
                ["Type", (it) => it.type],
                ["Data", (it) => <code>{JSON.stringify(it.data)?.slice(0, SHOWN_CHARACTERS)}</code>, "text"],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
