// The dead letters of a topic, grouped by reason. An action names their ids, so it reaches exactly those that were counted.
import { useEffect, useRef, useState } from "preact/hooks";
import { Action } from "../action";
import { ApiError, getExactly, type Polled, post, route, usePoll } from "../api";
import { parseExactly } from "../json";
import { Badge, Card, Command, Empty, Facts, Find, Loaded, Notice, Pages, Payload, Table, Time } from "../parts";
import { here, link, type Parameters } from "../place";
import { appOption, command, count, counted } from "../words";

/** With `isExternal`, the broker is another system, and each app has its own copies of dead letters. */
export type TopicName = { app: string; pubsub: string; topic: string; isExternal?: boolean };
/** What tells a list of dead letters from the others of a page. */
export const listOf = (of: TopicName) => (of.isExternal ? `${of.topic} of ${of.app}` : of.topic);
type Letter = {
  id: string;
  event: string;
  topic: string;
  group: string;
  cause: string;
  reason: string;
  firstReason: string;
  attempts: number;
  time: string;
};
type Details = Letter & {
  contentType: string;
  message?: unknown;
  messageBase64?: string;
  metadata?: Record<string, string>;
};
const PAGE = 500;

const path = (of: TopicName, ...more: string[]) => ["dead-letters", of.pubsub, of.topic, ...more];

async function settle(of: TopicName, verb: "redrive" | "discard", ids: string[], data?: unknown): Promise<string> {
  const done = await post<{ redriven?: number; discarded?: number; withoutGroup: number }>(
    route(of.app, path(of, verb)),
    { ids, data },
  );
  const stayed = done.withoutGroup
    ? ` ${count(done.withoutGroup)} stay, because their consumer group no longer exists.`
    : "";
  return `${verb === "redrive" ? "Redrove" : "Discarded"} ${count(done.redriven ?? done.discarded ?? 0)} of ${counted(ids.length, "dead letter")}.${stayed}`;
}

function Settle({ of, letters }: { of: TopicName; letters: Letter[] }) {
  const [ids, many] = [letters.map((it) => it.id), counted(letters.length, "dead letter")];
  const origins = [...new Set(letters.map((it) => `${it.topic} (${it.group})`))];
  const from = `From ${origins.slice(0, 5).join(", ")}${origins.length > 5 ? ` and ${origins.length - 5} more` : ""}.`;
  const number = ids.length > 1 ? ` ${count(ids.length)}` : "";
  return (
    <>
      <Action
        label={`Redrive${number}`}
        question={`Redrive ${many}?`}
        detail={`${from} Each is delivered again, only to the group that gave it up.`}
        run={() => settle(of, "redrive", ids)}
      />
      <Action
        label={`Discard${number}`}
        isDestructive
        question={`Discard ${many}?`}
        detail={`${from} This cannot be undone.`}
        run={() => settle(of, "discard", ids)}
      />
    </>
  );
}

function Message({ of, letter }: { of: TopicName; letter: Letter }) {
  const [details, setDetails] = useState<Polled<Details>>({});
  const holder = useRef<HTMLDivElement>(null);
  useEffect(() => {
    getExactly<Details>(route(of.app, path(of), { id: letter.id })).then(
      (data) => setDetails({ data }),
      (error) => setDetails({ error: new ApiError(0, error.message) }),
    );
  }, []);
  useEffect(() => holder.current?.scrollIntoView({ block: "nearest" }), [details]);
  const { message, contentType = "", messageBase64 } = details.data ?? {};
  const isEnvelope = contentType.includes("cloudevents") && typeof message === "object";
  const envelope = isEnvelope ? (message as { data?: unknown; traceparent?: unknown } | null) : null;
  const payload = isEnvelope ? envelope?.data : message;
  const parent = envelope?.traceparent ?? details.data?.metadata?.traceparent;
  const trace = typeof parent === "string" && parent.split("-")[1];
  const redrive = ({ data = "" }: Record<string, string>) => {
    const edited = parseExactly(data);
    if (edited === null) throw new Error("The payload cannot be null.");
    return settle(of, "redrive", [letter.id], edited);
  };
  const tools = (
    <>
      {payload !== undefined && (
        <Action
          label="Edit and redrive"
          question={`Redrive ${letter.id} with another payload?`}
          run={redrive}
          fields={[
            {
              name: "data",
              label: "Payload, as JSON",
              value: JSON.stringify(payload, null, 2),
              isLong: true,
              isRequired: true,
            },
          ]}
        />
      )}
      <Settle of={of} letters={[letter]} />
      <a href={here({ letter: "" })}>Close</a>
    </>
  );
  return (
    <div ref={holder}>
      <Card title={`Dead letter ${letter.id}`} tools={tools}>
        <Facts
          facts={[
            ["Last reason", letter.reason],
            ["First reason", letter.firstReason || letter.reason],
            [`Id in ${letter.topic}`, letter.event],
            ["Attempts", letter.attempts],
            ["Payload", messageBase64 ? "binary, shown as Base64" : contentType],
            ...Object.entries(details.data?.metadata ?? {}),
            ["Trace", trace ? <a href={link("trace", { id: trace })}>Open trace</a> : "none"],
          ]}
        />
        <Loaded from={details}>{() => <Payload text={messageBase64 ?? JSON.stringify(message ?? null)} />}</Loaded>
      </Card>
    </div>
  );
}

function Reason({ of, letters }: { of: TopicName; letters: Letter[] }) {
  const [first] = letters;
  return (
    <div class="reason">
      <div class="card-head">
        <p>
          <Badge tone="bad">{count(letters.length)}</Badge> <strong>{first?.reason || first?.cause}</strong>{" "}
          <span class="muted">
            {first?.group} gave up on {first?.topic}
          </span>
        </p>
        <div class="tools">
          <Settle of={of} letters={letters} />
        </div>
      </div>
      <details open={letters.length <= 5}>
        <summary>{counted(letters.length, "event")}</summary>
        <Table
          rows={letters}
          id={(it) => it.id}
          empty=""
          columns={[
            ["Dead letter", (it) => <a href={here({ list: listOf(of), letter: it.id })}>{it.id}</a>, "text"],
            ["Cause", (it) => it.cause],
            ["Attempts", (it) => count(it.attempts), "number"],
            ["Given up", (it) => <Time at={it.time} />, "number"],
          ]}
        />
      </details>
    </div>
  );
}

/** Shows nothing for a topic that has none, unless it `isExpected` to be a dead-letter topic. */
export function DeadLetters({ at: given, isExpected, ...of }: TopicName & { at: Parameters; isExpected: boolean }) {
  const at = given.list === listOf(of) ? given : {};
  const list = usePoll<{ deadLetters: Letter[]; next: string | null }>(
    route(of.app, path(of), { limit: PAGE, after: at.after, text: at.text }),
  );
  const letters = list.data?.deadLetters ?? [];
  if (
    !letters.length &&
    !list.data?.next &&
    !isExpected &&
    !at.text &&
    !at.after &&
    (!list.error || list.error.status === 404)
  )
    return null;
  const reasons = new Map<string, Letter[]>();
  for (const it of letters) {
    const key = JSON.stringify([it.topic, it.group, it.reason]);
    reasons.set(key, [...(reasons.get(key) ?? []), it]);
  }
  const open = letters.find((it) => it.id === at.letter);
  const tools = (
    <>
      <Find
        label="Text in the event"
        isEager
        value={at.text}
        to={(text) => here({ list: listOf(of), text, after: "" })}
      />
      <Pages list={listOf(of)} after={at.after} next={list.data?.next ?? null} />
      {reasons.size > 1 && <Settle of={of} letters={letters} />}
    </>
  );
  return (
    <>
      <Card title={`Dead letters in ${listOf(of)}`} tools={tools}>
        <Loaded from={list.error?.status === 404 ? { data: null } : (list as Polled<unknown>)}>
          {() =>
            letters.length ? (
              [...reasons].map(([key, letters]) => <Reason key={key} of={of} letters={letters} />)
            ) : (
              <Empty>{list.data?.next ? "There are none among the events of this page." : "There are none."}</Empty>
            )
          }
        </Loaded>
        {(list.data?.next || at.after) && (
          <p class="legend">
            There are other pages. These counts and buttons cover this one; to redrive all:{" "}
            <Command
              text={command(
                "dead-letter",
                "redrive",
                of.pubsub,
                of.topic,
                "--all",
                at.text && `--text=${at.text}`,
                appOption(of.app),
              )}
            />
          </p>
        )}
        <p class="legend">
          <Command
            text={command(
              "dead-letter",
              "list",
              of.pubsub,
              of.topic,
              at.text && `--text=${at.text}`,
              appOption(of.app),
            )}
          />
        </p>
      </Card>
      {open && <Message key={open.id} of={of} letter={open} />}
      {at.letter && list.data && !open && (
        <Notice tone="plain">
          The dead letter {at.letter} is not on this page. It may have been redriven or discarded.
        </Notice>
      )}
    </>
  );
}
