// Topics, their consumer groups and their lag.
import { useEffect, useState } from "preact/hooks";
import { Action } from "../action";
import { getExactly, insight, metadataOf, post, route, usePoll } from "../api";
import type { EdgeList, Metadata, ProblemList } from "../messages";
import { appsIn, Badge, Card, Choice, Empty, Loaded, Notice, Page, Table, useRegistry } from "../parts";
import { link, type Parameters, since, useRole } from "../place";
import { appOption, command, count, counted } from "../words";
import { DeadLetters, listOf, type TopicName } from "./dead-letters";
import { Operations } from "./edges";
import { Problems } from "./problems";

type Summary = { topic: string; published: number; stored: number; lag: number; failed: number; groups: number };
type Group = { group: string; lag: number; failed: number; consumers: number; inFlight: number; paused: boolean };
const SUBSCRIBERS_MAX = 20;
const failing = (value: number) => <span class={value ? "failing" : "muted"}>{count(value)}</span>;

function Topics({ app, pubsub }: { app: string; pubsub: string }) {
  const list = usePoll<{ topics: Summary[] }>(route(app, ["topics", pubsub]));
  return (
    <Card title={`Topics of ${pubsub}`}>
      <Loaded from={list}>
        {({ topics }) => (
          <Table
            rows={topics}
            id={(it) => it.topic}
            filter={["Name of a topic", (it) => it.topic]}
            empty="A topic appears with its first event or subscription."
            columns={[
              [
                "Topic",
                ({ topic }) => (
                  <a class="strong" href={link("topic", { app, pubsub, topic })}>
                    {topic}
                  </a>
                ),
                "text",
              ],
              ["Groups", (it) => count(it.groups), "number"],
              ["Lag", (it) => count(it.lag), "number"],
              ["Retrying", (it) => failing(it.failed), "number"],
              ["Stored", (it) => count(it.stored), "number"],
              ["Published", (it) => count(it.published), "number wide-only"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Events({ at }: { at: Parameters }) {
  const registry = useRegistry();
  const apps = appsIn(registry.data);
  const traffic = usePoll<EdgeList>(insight("edges", { since: since() }), 10_000);
  const edges =
    traffic.data?.edges.filter((it) => ["publish", "delivery"].includes(it.kind) && apps.includes(it.app)) ?? [];
  // Any runtime with a broker shows its topics, so another app stands in for one that does not run.
  const isStopped = at.app !== undefined && registry.data !== undefined && !apps.includes(at.app);
  const used = traffic.data?.edges.filter((it) => it.app === at.app).map((it) => it.target) ?? [];
  const other = (edges.find((it) => used.includes(it.target)) ?? edges[0])?.app ?? apps[0] ?? "-";
  const app = isStopped ? other : (at.app ?? other);
  const metadata = usePoll<Metadata>(useRole("read") ? metadataOf(app) : null, 10_000).data;
  const problems = usePoll<ProblemList>(route("-", ["problems"])).data?.problems.filter((it) => it.about.topic) ?? [];
  const declared = metadata?.components?.filter((it) => it.type.startsWith("pubsub.")).map((it) => it.name) ?? [];
  const pubsubs = [
    ...new Set([...declared, ...edges.filter((it) => it.app === app).map((it) => it.target.split("/")[0] ?? "")]),
  ];
  return (
    <Page
      title="Events"
      cli={command("topic", "list", pubsubs[0] ?? "pubsub", appOption(app))}
      tools={<Choice label="As seen by the app" name="app" value={app} options={apps} />}
    >
      {isStopped && (
        <Notice tone="warn">
          {at.app} does not run. These are the brokers of {app}.
        </Notice>
      )}
      {problems.length > 0 && (
        <Card title="Problems">
          <Problems problems={problems} />
        </Card>
      )}
      <Loaded from={registry}>
        {() =>
          pubsubs.length ? (
            pubsubs.map((pubsub) => <Topics key={pubsub} app={app} pubsub={pubsub} />)
          ) : (
            <Empty>This app has not used a broker. Publish an event, or choose another app.</Empty>
          )
        }
      </Loaded>
      <Card title="Deliveries">
        <Operations of={{ kind: "delivery" }} />
      </Card>
    </Page>
  );
}

function GroupActions({
  app,
  pubsub,
  topic,
  it: { group, paused, lag },
  stored,
}: TopicName & { it: Group; stored: number }) {
  const act = <T,>(verb: string, more = {}) => post<T>(route(app, ["topics", pubsub, topic, verb]), { group, ...more });
  const replay = async ({ time }: Record<string, string>) => {
    const position = time === "start" ? { place: time } : { time: time?.replace(/ UTC$/, "Z") };
    const { events } = await act<{ events: number }>("replay", position);
    return `${group} continues with ${counted(events, "event")}, besides any that wait for a retry.`;
  };
  return (
    <div class="tools">
      {paused ? (
        <Action
          label="Resume"
          question={`Resume ${group} on ${topic}?`}
          detail={`It is behind by ${counted(lag, "event")}.`}
          run={() => act("resume").then(() => `${group} is resumed.`)}
        />
      ) : (
        <Action
          label="Pause"
          question={`Pause ${group} on ${topic}?`}
          detail="Its events are kept until it is resumed."
          run={() => act("pause").then(() => `${group} is paused.`)}
        />
      )}
      <Action
        label="Replay"
        isDestructive
        question={`Move ${group} to another position in ${topic}?`}
        run={replay}
        detail={`Up to ${counted(stored, "stored event")} can be delivered again. Waiting events from before that position are skipped, except failed ones that wait for a retry; ${count(lag)} wait now.`}
        fields={[{ name: "time", label: "From a time, from how long ago (10m), or from start", isRequired: true }]}
      />
    </div>
  );
}

const isOfExternalBroker = (error?: { status: number }) => error?.status === 501;

/** The dead-letter topics of a topic's subscribers, each with an app that can list them. For an app that does not answer, the list of problems tells,
 * which knows only where the newest letter came from. So the second list has those that may hold letters of this topic too. */
function useDeadLetterTopics({ app, pubsub, topic }: TopicName, groups: Group[]): [TopicName[], string[]] {
  const running = appsIn(useRegistry().data);
  const handled =
    usePoll<EdgeList>(insight("edges", { since: "30d", kind: "delivery", target: `${pubsub}/${topic}` }), 30_000).data
      ?.edges ?? [];
  const named = new Set([app, ...groups.map((it) => it.group), ...handled.map((it) => it.app)]);
  const apps = useRole("read") ? [...named].filter((it) => running.includes(it)).slice(0, SUBSCRIBERS_MAX) : [];
  const [found, setFound] = useState<TopicName[]>([]);
  useEffect(() => {
    const ofApp = async (app: string) => {
      const { subscriptions = [] } = await getExactly<Metadata>(metadataOf(app)).catch((): Metadata => ({}));
      const own = subscriptions.filter((it) => it.pubsubname === pubsub && it.topic === topic && it.deadLetterTopic);
      if (!own.length) return [];
      const isExternal = await getExactly(route(app, ["topics", pubsub, topic])).then(() => false, isOfExternalBroker);
      return own.map((it) => ({ app, pubsub, topic: it.deadLetterTopic, isExternal }));
    };
    Promise.all(apps.map(ofApp)).then((all) =>
      setFound((known) => [...new Map([...known, ...all.flat()].map((it) => [listOf(it), it])).values()]),
    );
  }, [apps.join(), pubsub]);
  const problems = usePoll<ProblemList>(useRole("read") ? route("-", ["problems"]) : null).data?.problems ?? [];
  const listed = problems
    .filter((it) => it.kind === "dead-letters" && it.about.pubsub === pubsub && !running.includes(it.app ?? ""))
    .filter((it) => it.about.origin === topic || groups.some(({ group }) => group === it.about.group));
  const own = listed
    .filter((it) => it.about.origin === topic)
    .map((it) => ({ app, pubsub, topic: it.about.topic ?? "", isExternal: false }));
  const all = new Map([...found, ...own].map((it) => [listOf(it), it]));
  const known = [...all.values()].filter((it) => it.pubsub === pubsub && it.topic !== topic);
  const others = new Set(listed.map((it) => it.about.topic ?? ""));
  return [known, [...others].filter((name) => name !== topic && !known.some((it) => it.topic === name))];
}

export function Topic({ at }: { at: Parameters }) {
  const name = { app: at.app ?? "-", pubsub: at.pubsub ?? "", topic: at.topic ?? "" };
  const { app, pubsub, topic } = name;
  const mayRead = useRole("read");
  const apps = appsIn(useRegistry().data);
  const details = usePoll<{ groups: Group[]; stored: number }>(route(app, ["topics", pubsub, topic]));
  const [known, others] = useDeadLetterTopics(name, details.data?.groups ?? []);
  // Another app may have another broker under the same name.
  const dead = known.filter((it) => it.isExternal === isOfExternalBroker(details.error));
  return (
    <Page
      title={`${pubsub}/${topic}`}
      parent={["Events", link("events", { app })]}
      cli={command("topic", "show", pubsub, topic, appOption(app))}
      tools={<Choice label="As seen by the app" name="app" value={app} options={apps} />}
    >
      {details.error && apps.length > 0 && !apps.includes(app) && app !== "-" && (
        <Notice tone="warn">{app} does not run. Choose another app that uses this broker.</Notice>
      )}
      {mayRead ? (
        <DeadLetters {...name} at={at} isExpected={false} />
      ) : (
        <Notice tone="plain">Dead letters are shown to a token with the role read.</Notice>
      )}
      {dead.map((it) => (
        <DeadLetters key={listOf(it)} {...it} at={at} isExpected />
      ))}
      {others.map((other) => (
        <Notice key={other} tone="plain">
          A subscriber that does not run has dead letters in{" "}
          <a href={link("topic", { ...name, topic: other })}>{other}</a>. The newest is of another topic.
        </Notice>
      ))}
      <Card title="Consumer groups">
        <Loaded from={details}>
          {({ groups, stored }) => (
            <Table
              rows={groups}
              id={(it) => it.group}
              empty="No app subscribes to this topic."
              columns={[
                [
                  "Group",
                  (it) => (
                    <>
                      <strong>{it.group}</strong> {it.paused && <Badge tone="warn">paused</Badge>}
                    </>
                  ),
                ],
                ["Lag", (it) => count(it.lag), "number"],
                ["Retrying", (it) => failing(it.failed), "number"],
                // Only the runtime that dispatches a group knows that.
                ["In flight", (it) => (it.consumers ? count(it.inFlight) : "unknown"), "number wide-only"],
                ["Actions", (it) => <GroupActions {...name} it={it} stored={stored} />, "number"],
              ]}
            />
          )}
        </Loaded>
      </Card>
      <Card title="Traffic">
        <Operations of={{ target: `${pubsub}/${topic}` }} />
      </Card>
    </Page>
  );
}
