// One state store: its keys, the results of a query, the hottest keys, and the value of one key.
import { route, usePoll } from "../api";
import { parseExactly } from "../json";
import { Card, Empty, Find, Loaded, Payload, Table } from "../parts";
import { here, type Parameters } from "../place";
import { count } from "../words";

type Entry = { key: string; data?: unknown; error?: string };
type HotKey = { key: string; reads: number; writes: number };
type Of = { app: string; store: string; at: Parameters };
const PAGE = 20;
const SHOWN_CHARACTERS = 200;
const asText = (text: string) => text;
const exactly = <T,>(text: string) => parseExactly(text || "{}") as T;
/** The link to a view of the store, which leaves any other view. */
const view = (store: string, query: Parameters) =>
  here({ state: store, item: "", prefix: "", query: "", hot: "", page: "", ...query });

function Entries({ store, at, rows, next }: Omit<Of, "app"> & { rows: Entry[]; next?: string | null }) {
  const page = (token: string) => view(store, { prefix: at.prefix, query: at.query, page: token });
  return (
    <>
      <Table
        rows={rows}
        id={(it) => it.key}
        empty={next ? "There is none on this page." : "There are no such keys."}
        columns={[
          [
            "Key",
            ({ key }) => (
              <a class="strong" href={view(store, { item: key })}>
                {key}
              </a>
            ),
            "text",
          ],
          ["Value", (it) => it.error ?? <code>{JSON.stringify(it.data)?.slice(0, SHOWN_CHARACTERS)}</code>, "text"],
        ]}
      />
      {(at.page || next) && (
        <p class="tools">
          {at.page && <a href={page("")}>First page</a>}
          {next && <a href={page(next)}>Next page</a>}
        </p>
      )}
    </>
  );
}

function Keys({ app, store, at }: Of) {
  const path = route(app, ["state", store], { prefix: at.prefix, after: at.page, limit: PAGE, values: true });
  const page = usePoll(path, 10_000, exactly<{ items: Entry[]; next: string | null }>);
  return <Loaded from={page}>{({ items, next }) => <Entries store={store} at={at} rows={items} next={next} />}</Loaded>;
}

/** The query with the page that is shown. One that is no JSON is sent as it is, so that the runtime names the mistake. */
function paged(query: string, token?: string): string {
  try {
    return JSON.stringify({ ...exactly<object>(query), page: { limit: PAGE, token } });
  } catch {
    return query;
  }
}

function Results({ app, store, at }: Of) {
  const path = route(app, ["state", store, "query"], { "metadata.prefix": at.prefix });
  const body = paged(at.query ?? "", at.page);
  const page = usePoll(path, 600_000, exactly<{ results?: Entry[]; token?: string }>, body);
  return (
    <Loaded from={page}>
      {({ results = [], token }) => (
        <Entries store={store} at={at} rows={results} next={results.length === PAGE ? token : null} />
      )}
    </Loaded>
  );
}

function HotKeys({ app, store }: Of) {
  const list = usePoll<{ keys: HotKey[] }>(route(app, ["state", store, "hot-keys"]));
  return (
    <Loaded from={list}>
      {({ keys }) => (
        <Table
          rows={keys}
          id={(it) => it.key}
          empty="This instance of the app has used no key in the last minute."
          columns={[
            ["Key, as one instance has used it in the last minute", (it) => it.key, "text"],
            ["Reads", (it) => count(it.reads), "number"],
            ["Writes", (it) => count(it.writes), "number"],
          ]}
        />
      )}
    </Loaded>
  );
}

function Value({ app, store, at }: Of) {
  const path = route(app, ["state", store, at.item ?? ""], { consistency: "strong" }, "v1.0");
  const value = usePoll(path, 5_000, asText);
  return (
    <Loaded from={value}>{(text) => (text ? <Payload text={text} /> : <Empty>This key has no value.</Empty>)}</Loaded>
  );
}

export function State({ app, store, at: all }: Of) {
  const at = all.state === store ? all : {};
  const View = at.item ? Value : at.hot ? HotKeys : at.query ? Results : Keys;
  return (
    <Card
      title={`State in ${store}`}
      tools={
        <>
          <Find label="Key" isExact value={at.item} to={(item) => view(store, { item })} />
          <Find label="Prefix" isExact value={at.prefix} to={(prefix) => view(store, { prefix, query: at.query })} />
          <Find label="Query, as JSON" value={at.query} to={(query) => view(store, { query, prefix: at.prefix })} />
          {View === Keys ? (
            <a href={view(store, { hot: "1" })}>Hottest keys</a>
          ) : (
            <a href={view(store, {})}>All keys</a>
          )}
        </>
      }
    >
      {all.state === store ? (
        <View key={`${at.query} ${at.page}`} app={app} store={store} at={at} />
      ) : (
        <Empty>
          Enter a key, a prefix or a query, or <a href={view(store, {})}>list the keys</a>.
        </Empty>
      )}
    </Card>
  );
}
