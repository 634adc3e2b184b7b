// One site of a replicated store: how far the other sites are behind it, and the latest conflicts.
import { route, usePoll } from "../api";
import { parseExactly } from "../json";
import { Badge, Card, Facts, Loaded, Table, Time } from "../parts";
import { count, duration, NONE } from "../words";

type Of = { app: string; store: string };
type Peer = { site: string; connected: boolean; upToDate: boolean; lagMs: number; cause: string | null };
type Status = { site: string; writer: string | null; catchingUpWith: string | null; conflicts: number; peers: Peer[] };
type Version = { site: string; value: unknown; base64: string | null };
type Conflict = { key: string; field: string | null; seenAt: string; versions: Version[] };
const SHOWN_CHARACTERS = 200;
const exactly = (text: string) => parseExactly(text) as { conflicts: Conflict[] };

const values = (versions: Version[]) =>
  versions.map((it) => (
    <div key={it.site}>
      {it.site}: <code>{JSON.stringify(it.value ?? it.base64)?.slice(0, SHOWN_CHARACTERS)}</code>
    </div>
  ));

function Conflicts({ app, store }: Of) {
  const list = usePoll(route(app, ["sites", store, "conflicts"]), 10_000, exactly);
  return (
    <Card title={`Conflicts in ${store}`}>
      <Loaded from={list}>
        {({ conflicts }) => (
          <Table
            rows={conflicts}
            filter={["Key of a conflict", (it) => it.key]}
            empty="No two sites have written one key without seeing each other."
            columns={[
              ["Key", (it) => (it.field === null ? it.key : `${it.key}, field ${it.field}`), "text"],
              ["Latest value", (it) => values(it.versions.slice(0, 1)), "text"],
              ["Other values", (it) => values(it.versions.slice(1)), "text"],
              ["Seen", (it) => <Time at={it.seenAt} />, "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Sites({ app, store }: Of) {
  const status = usePoll<Status>(route(app, ["sites", store]), 5_000);
  return (
    <>
      <Card title={`Sites of ${store}`}>
        <Loaded from={status}>
          {({ site, writer, catchingUpWith, conflicts, peers }) => (
            <>
              <Facts
                facts={[
                  ["This site", catchingUpWith ? `${site}, copying from ${catchingUpWith}` : site],
                  ["Takes writes", writer ?? "every site"],
                  ["Conflicts", count(conflicts)],
                ]}
              />
              <Table
                rows={peers}
                id={(it) => it.site}
                empty="This site has no peers."
                columns={[
                  ["Peer", (it) => <strong>{it.site}</strong>],
                  [
                    "Link",
                    (it) => (
                      <Badge tone={it.connected ? "good" : "bad"}>{it.connected ? "connected" : "cut off"}</Badge>
                    ),
                  ],
                  ["Cause", (it) => it.cause ?? NONE, "text"],
                  ["Behind by", (it) => (it.upToDate ? NONE : duration(it.lagMs)), "number"],
                ]}
              />
            </>
          )}
        </Loaded>
      </Card>
      <Conflicts app={app} store={store} />
    </>
  );
}
