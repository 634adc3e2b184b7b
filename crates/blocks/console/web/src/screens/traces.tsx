// Recent traces, and one of them as a waterfall.
import { useState } from "preact/hooks";
import { insight, type Query, route, usePoll } from "../api";
import type { EdgeName } from "../messages";
import {
  AppLink,
  appsIn,
  Badge,
  Card,
  Choice,
  Facts,
  Find,
  Loaded,
  Missing,
  Notice,
  Page,
  Table,
  Tabs,
  Time,
  useRegistry,
} from "../parts";
import { here, link, type Parameters, useSession } from "../place";
import { Waterfall } from "../waterfall";
import { command, count, deed, duration, NONE, utc } from "../words";

type Summary = {
  id: string;
  title: string;
  start: string;
  durationUs: number;
  spans: number;
  apps: string[];
  failure: string | null;
};
type Span = EdgeName & {
  subject: string;
  startUs: number;
  durationUs: number;
  outcome: "ok" | "degraded" | "failed";
  cause: string;
  attempts: number;
  decision: string;
  depth: number;
  isParentGuessed: boolean;
};
const TONES = { ok: "busy", degraded: "warn", failed: "bad" } as const;

export function TraceTable({ of, first }: { of: Query; first?: number }) {
  const list = usePoll<{ traces: Summary[]; missing: string[] }>(insight("traces", of));
  return (
    <Loaded from={list}>
      {({ traces, missing }) => (
        <>
          <Missing missing={missing} />
          <Table
            rows={traces}
            first={first}
            id={(it) => it.id}
            empty="No runtime remembers such a trace. Each keeps its recent spans in memory, so make a request and look again."
            columns={[
              [
                "Outcome",
                (it) => <Badge tone={it.failure ? "bad" : "good"}>{it.failure ? "failed" : "ok"}</Badge>,
                "narrow",
              ],
              [
                "Trace",
                (it) => (
                  <>
                    <a href={link("trace", { id: it.id })}>{it.title}</a>
                    <div class="muted">{it.failure}</div>
                  </>
                ),
                "text",
              ],
              ["Apps", (it) => it.apps.join(", "), "wide-only"],
              ["Spans", (it) => count(it.spans), "number wide-only"],
              ["Duration", (it) => duration(it.durationUs / 1_000), "number"],
              ["Began", (it) => <Time at={it.start} />, "number wide-only"],
            ]}
          />
        </>
      )}
    </Loaded>
  );
}

/** A duration in milliseconds. Any other text stays as it is, so that the runtime refuses it. */
function inMs(text: string): string | number {
  const [, number, unit = "ms"] = /^(\d+(?:\.\d+)?) ?(ms|s|m)?$/.exec(text.trim()) ?? [];
  return number ? Math.round(Number(number) * ({ s: 1e6, m: 6e7 }[unit] ?? 1e3)) / 1e3 : text;
}

export function Traces({ at }: { at: Parameters }) {
  const { involving, from, servedBy, kind, target, operation, subject, failed, minMs } = at;
  const apps = appsIn(useRegistry().data);
  const narrowed = [from, servedBy && `served by ${servedBy}`, kind, target, operation, subject]
    .filter(Boolean)
    .join(" · ");
  const find = (text: string) =>
    /^(\w\w-)?[0-9a-f]{32}(-|$)/i.test(text) ? link("trace", { id: text }) : link("traces", { ...at, subject: text });
  const tools = (
    <>
      <Find label="Id of a trace, event or workflow" value={subject} to={find} />
      <Find label="Slower than, in ms" value={minMs} to={(text) => here({ minMs: inMs(text) })} />
      <Choice label="App" name="involving" value={involving} options={apps} any="All apps" />
      <Tabs
        name="failed"
        value={failed}
        tabs={[
          ["", "All"],
          ["true", "Failed"],
        ]}
      />
    </>
  );
  return (
    <Page
      title="Traces"
      cli={command("trace", failed && "--failed", minMs && `--slower=${minMs}ms`, subject && `--of=${subject}`)}
      tools={tools}
    >
      <Card title={narrowed || "The newest"} tools={narrowed && <a href={link("traces")}>Show all</a>}>
        <TraceTable of={{ involving, app: from, servedBy, kind, target, operation, subject, failed, minMs }} />
      </Card>
    </Page>
  );
}

function SpanFacts({ span }: { span: Span }) {
  const { app, kind, subject } = span;
  const [pubsub, ...topic] = span.target.split("/");
  const more = ["workflow", "activity"].includes(kind)
    ? link("workflow", { app, id: subject })
    : ["publish", "delivery"].includes(kind) && link("topic", { app, pubsub, topic: topic.join("/") });
  return (
    <Card title={`${app} ${deed(span)}`}>
      <Facts
        facts={[
          ["Outcome", <Badge tone={span.outcome === "ok" ? "good" : TONES[span.outcome]}>{span.outcome}</Badge>],
          ["App", <AppLink app={app} />],
          ["Began", utc(span.startUs / 1_000)],
          ["Duration", duration(span.durationUs / 1_000)],
          [kind === "call" ? "Attempts" : "Attempt", span.attempts || NONE],
          ["Cause", span.cause || NONE],
          ["Policy", span.decision || NONE],
          ["About", more ? <a href={more}>{subject || span.target}</a> : subject || NONE],
        ]}
      />
    </Card>
  );
}

function Spans({ spans }: { spans: Span[] }) {
  const [chosen, choose] = useState<number>();
  const cause = spans.filter((it) => it.outcome === "failed").sort((a, b) => b.depth - a.depth)[0];
  const selected = chosen ?? (cause ? spans.indexOf(cause) : 0);
  const rows = spans.map((it) => ({
    label: (
      <>
        {it.outcome !== "ok" && <Badge tone={TONES[it.outcome]}>{it.outcome}</Badge>} <strong>{it.app}</strong>{" "}
        {deed(it)}
        {it.attempts > 1 && (
          <span class="muted"> · {it.kind === "call" ? `${it.attempts} attempts` : `attempt ${it.attempts}`}</span>
        )}
      </>
    ),
    note: duration(it.durationUs / 1_000),
    depth: it.depth,
    bars: [{ start: it.startUs / 1_000, end: (it.startUs + it.durationUs) / 1_000, tone: TONES[it.outcome] }],
  }));
  const span = spans[selected];
  return (
    <>
      {cause && (
        <Notice tone="bad">
          <strong>
            {cause.app} {deed(cause)}
          </strong>
          : {cause.cause}
          {cause.decision && ` (${cause.decision})`}
        </Notice>
      )}
      {spans.some((it) => it.isParentGuessed) && (
        <p class="muted">An app served several requests of this trace at once, so the nesting below them is a guess.</p>
      )}
      <Card title="Spans">
        <Waterfall rows={rows} selected={selected} onSelect={choose} />
      </Card>
      {span && <SpanFacts span={span} />}
    </>
  );
}

export function Trace({ at: { id = "" } }: { at: Parameters }) {
  const shown = usePoll<{ trace: { id: string; spans: Span[]; isCut: boolean }; missing: string[] }>(
    route("-", ["insight", "traces", id]),
  );
  // The ids that SDKs give to workflows look like those of traces.
  const about = usePoll<{ traces: Summary[] }>(shown.error?.status === 404 ? insight("traces", { subject: id }) : null);
  const outside = useSession().traceUrl?.replaceAll("{id}", encodeURIComponent(shown.data?.trace.id ?? id));
  const tools = outside && (
    <a href={outside} target="_blank" rel="noreferrer">
      Open in the tracing tool
    </a>
  );
  if (about.data?.traces.length) return <Traces at={{ subject: id }} />;
  return (
    <Page title={id} parent={["Traces", link("traces")]} cli={command("trace", id)} tools={tools}>
      <Loaded from={shown}>
        {({ trace, missing }) => (
          <>
            <Missing missing={missing} />
            {trace.isCut && <Notice tone="warn">The trace has more spans than are shown.</Notice>}
            <Spans spans={trace.spans} />
          </>
        )}
      </Loaded>
    </Page>
  );
}
