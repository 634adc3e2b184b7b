// The pieces that screens are made of.
import type { ComponentChildren as Children } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Polled, route, usePoll } from "./api";
import { indented } from "./json";
import { appOf, type Failure, type Figures, type Registry } from "./messages";
import { go, here, link } from "./place";
import { ago, count, duration, errors, NONE, rate, utc } from "./words";

export type Tone = "good" | "warn" | "bad" | "busy" | "plain";
/** A heading, how a row fills the cell, and the class of both. */
export type Column<T> = [Children, (row: T) => Children, string?];
const ROWS_AT_ONCE = 100;
/** A longer table gets a filter, if it says what to filter by. */
const ROWS_AT_A_GLANCE = 15;
const SHOWN_CHARACTERS_MAX = 200_000;

export function Page(props: {
  title: string;
  parent?: [string, string];
  badge?: Children;
  cli: string;
  tools?: Children;
  children: Children;
}) {
  useEffect(() => {
    document.title = `${props.title} · Outrigger`;
  }, [props.title]);
  return (
    <>
      <div class="page-head">
        {props.parent && (
          <a class="parent" href={props.parent[1]}>
            {props.parent[0]}
          </a>
        )}
        <h1>{props.title}</h1>
        {props.badge}
        <div class="tools">{props.tools}</div>
      </div>
      {props.children}
      <p class="cli">
        In a terminal: <Command text={props.cli} />
      </p>
    </>
  );
}

export function Card(props: { title: string; tools?: Children; children: Children }) {
  return (
    <section class="card">
      <div class="card-head">
        <h2>{props.title}</h2>
        <div class="tools">{props.tools}</div>
      </div>
      {props.children}
    </section>
  );
}

function Copy({ text }: { text: string }) {
  const [copied, setCopied] = useState("");
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => setCopied(text),
      () => setCopied(""),
    );
  return navigator.clipboard ? (
    <button type="button" class="quiet copy" onClick={copy}>
      {copied === text ? "Copied" : "Copy"}
    </button>
  ) : null;
}

export const Command = ({ text }: { text: string }) => (
  <span class="command">
    <code>{text}</code>
    <Copy text={text} />
  </span>
);

/** Says why a view is empty. A command at the end of the text, after a colon, can be copied. */
export function Empty({ children }: { children: Children }) {
  const [, text, next] = (typeof children === "string" && /^(.*?:) (outrigger .*)$/.exec(children)) || [];
  return (
    <p class="empty">
      {text ?? children} {next && <Command text={next} />}
    </p>
  );
}

export const Badge = (props: { tone: Tone; children: Children }) => (
  <span class={`badge ${props.tone}`}>{props.children}</span>
);
export const Notice = (props: { tone: Tone; children: Children }) => (
  <div class={`notice ${props.tone}`}>{props.children}</div>
);
export const Time = ({ at }: { at?: string | null }) =>
  at ? (
    <time dateTime={at} title={utc(at)}>
      {ago(at)}
    </time>
  ) : (
    NONE
  );
export const AppLink = ({ app }: { app: string }) => <a href={link("app", { app })}>{app}</a>;
export const Missing = ({ missing }: { missing: string[] }) =>
  missing.length ? <Notice tone="warn">This lacks the spans of {missing.join("; ")}</Notice> : null;

/** How much of some work is done. */
export const Progress = (props: { label: string; done: number; total: number }) => (
  <progress aria-label={props.label} value={props.done} max={Math.max(props.total, props.done, 1)} />
);

export function Payload({ text }: { text: string }) {
  const isLong = text.length > SHOWN_CHARACTERS_MAX;
  return (
    <div class="payload">
      <Copy text={text} />
      <pre tabIndex={0}>
        {isLong ? `${text.slice(0, SHOWN_CHARACTERS_MAX)}\n… cut here; the command shows all of it` : indented(text)}
      </pre>
      {text.includes("\ufffd") && (
        <div class="muted">This may be binary: {"\ufffd"} stands for bytes that are not text.</div>
      )}
    </div>
  );
}

/** Shows an answer once it is there. When a later request fails, the old answer stays and is marked. */
export function Loaded<T>({ from, children }: { from: Polled<T>; children: (data: T) => Children }) {
  return (
    <>
      {from.error && (
        <Notice tone="bad">
          <span role="alert">
            {from.error.message}
            {from.data !== undefined && " This is the last answer."}
          </span>
        </Notice>
      )}
      {from.data !== undefined ? children(from.data) : !from.error && <Empty>Loading…</Empty>}
    </>
  );
}

export function Table<T>(props: {
  rows: T[];
  columns: Column<T>[];
  empty: Children;
  id?: (row: T) => string;
  first?: number;
  filter?: [label: string, (row: T) => string];
}) {
  const [shown, setShown] = useState(props.first ?? ROWS_AT_ONCE);
  const [wanted, setWanted] = useState("");
  if (!props.rows.length) return <Empty>{props.empty}</Empty>;
  const [label, textOf] = props.filter ?? [];
  const rows = props.rows.filter((row) => textOf?.(row).toLowerCase().includes(wanted.trim().toLowerCase()) ?? true);
  return (
    <div class="scroll" tabIndex={0}>
      {label && (wanted || props.rows.length > ROWS_AT_A_GLANCE) && (
        <p class="filter">
          <input
            type="search"
            aria-label={label}
            placeholder={label}
            onInput={(event) => setWanted(event.currentTarget.value)}
          />
          <span class="muted">
            {count(rows.length)} of {count(props.rows.length)}
          </span>
        </p>
      )}
      <table>
        <thead>
          <tr>
            {props.columns.map(([name, , kind]) => (
              <th scope="col" class={kind}>
                {name}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.slice(0, shown).map((row, at) => (
            <tr key={props.id?.(row) ?? at}>
              {props.columns.map(([, cell, kind]) => (
                <td class={kind}>{cell(row)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {rows.length > shown && (
        <button type="button" class="more" onClick={() => setShown(shown + ROWS_AT_ONCE)}>
          Show more of {count(rows.length)}
        </button>
      )}
    </div>
  );
}

export function figureColumns<T extends { figures?: Figures }>(): Column<T>[] {
  return [
    ["Rate", ({ figures }) => (figures ? rate(figures.rate) : NONE), "number"],
    [
      "Errors",
      ({ figures }) => (figures ? <span class={figures.failed ? "failing" : "muted"}>{errors(figures)}</span> : NONE),
      "number",
    ],
    ["p50", ({ figures }) => duration(figures?.p50Ms), "number wide-only"],
    ["p99", ({ figures }) => duration(figures?.p99Ms), "number"],
  ];
}

export function Facts({ facts }: { facts: [string, Children][] }) {
  return (
    <dl class="facts">
      {facts.map(([name, value]) => (
        <div>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function LastFailure({ failure }: { failure: Failure }) {
  return (
    <>
      {failure.cause}{" "}
      <span class="muted">
        <Time at={failure.time} />
      </span>{" "}
      {failure.traceId && <a href={link("trace", { id: failure.traceId })}>Open trace</a>}
    </>
  );
}

/** Selects a parameter of the screen. `any` is the label of the empty value. */
export function Choice(props: { label: string; name: string; value?: string; options: string[]; any?: string }) {
  const options = [...new Set([...props.options, props.value ?? ""])].filter(Boolean);
  return (
    <select
      aria-label={props.label}
      value={props.value ?? ""}
      onChange={(event) => go(here({ [props.name]: event.currentTarget.value, after: "" }))}
    >
      {props.any && <option value="">{props.any}</option>}
      {options.map((option) => (
        <option value={option}>{option}</option>
      ))}
    </select>
  );
}

/** A line of text that leads somewhere on Enter. Spaces around it are dropped, unless it `isExact`. */
export function Find(props: {
  label: string;
  value?: string;
  suggestions?: string[];
  isExact?: boolean;
  /** Whether it also leads there when it is left, since what stands beside it acts on the result. */
  isEager?: boolean;
  to: (text: string) => string;
}) {
  const submit = (text: string) => go(props.to(props.isExact ? text : text.trim()));
  const list = props.suggestions && props.label.replaceAll(" ", "-");
  return (
    <>
      <input
        key={props.value}
        type="search"
        list={list}
        aria-label={props.label}
        placeholder={props.label}
        defaultValue={props.value}
        onKeyDown={(event) => event.key === "Enter" && submit(event.currentTarget.value)}
        onChange={(event) => props.isEager && submit(event.currentTarget.value)}
      />
      {list && (
        <datalist id={list}>
          {[...new Set(props.suggestions)].sort().map((text) => (
            <option value={text} />
          ))}
        </datalist>
      )}
    </>
  );
}

export function Tabs(props: { name: string; value?: string; tabs: [string, string][] }) {
  return (
    <div class="tabs">
      {props.tabs.map(([value, label]) => (
        <a href={here({ [props.name]: value, after: "" })} aria-current={value === (props.value ?? "")}>
          {label}
        </a>
      ))}
    </div>
  );
}

/** The links of a list that the API returns in pages. */
export function Pages({ list, after, next }: { list?: string; after?: string; next: string | number | null }) {
  return (
    <>
      {after && <a href={here({ after: "" })}>First page</a>}
      {next != null && <a href={here({ list, after: next })}>Next page</a>}
    </>
  );
}

export const useRegistry = () => usePoll<Registry>(route("-", ["registry"]));
/** The names of the apps that run. */
export const appsIn = (registry?: Registry) => [...new Set(registry?.instances.map(appOf))].sort();
