// The shards of a sharded store: their shares, their pins, and how far a change has come.
import { route, usePoll } from "../api";
import { Badge, Card, Loaded, Notice, Table } from "../parts";
import { counted, NONE, percent } from "../words";

type Shard = { shard: string; percent: number | null; state: string };
type Place = { keys: string; shard: string };
type Move = { step: string; shard: string; examined: number; handled: number; failure: string | null };
type Status = { shards: Shard[]; pins: Place[]; ranges: Place[]; moving: Move | null };

const keysOf = (places: Place[], { shard }: Shard) =>
  places
    .filter((it) => it.shard === shard)
    .map((it) => JSON.stringify(it.keys))
    .join(", ") || NONE;

function ShardState({ state }: { state: string }) {
  if (state === "ready") return <Badge tone="good">ready</Badge>;
  return ["leaving", "not added"].includes(state) ? (
    <Badge tone="warn">{state}</Badge>
  ) : (
    <span class="failing">{state}</span>
  );
}

export function Shards({ app, store }: { app: string; store: string }) {
  const status = usePoll<Status>(route(app, ["shards", store]), 5_000);
  return (
    <Card title={`Shards of ${store}`}>
      <Loaded from={status}>
        {({ shards, pins, ranges, moving }) => (
          <>
            {moving && (
              <Notice tone="warn">
                A change is {moving.step} keys of {moving.shard}: {counted(moving.handled, "key")} so far, of{" "}
                {counted(moving.examined, "key")} examined. {moving.failure && `It is held up: ${moving.failure}`}
              </Notice>
            )}
            <Table
              rows={shards}
              id={(it) => it.shard}
              empty="There are no shards."
              columns={[
                ["Shard", (it) => <strong>{it.shard}</strong>],
                ["State", (it) => <ShardState state={it.state} />, "text"],
                ranges.length
                  ? ["Ranges begin at", (it) => keysOf(ranges, it), "text"]
                  : ["Share", (it) => (it.percent === null ? NONE : percent(it.percent / 100)), "number"],
                ["Pins", (it) => keysOf(pins, it), "text"],
              ]}
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}
