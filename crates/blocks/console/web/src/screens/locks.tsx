// The locks and groups of a lock store.
import { Action } from "../action";
import { post, route, usePoll } from "../api";
import { Badge, Card, Empty, Find, Loaded, Table, Time } from "../parts";
import { here, type Parameters } from "../place";
import { count, counted, NONE } from "../words";

type Holder = { lockOwner: string; mode: string; since: string; expiresAt: string };
type Lock = { resourceId: string; holders: Holder[]; waiting: string[] };
type Group = {
  members: { member: string; slots: number; since: string; expiresAt: string }[];
  slots: { member?: string | null }[];
};
type Place = { app: string; store: string };

const More = ({ more }: { more: boolean }) => (more ? <Empty>Only the first 100 are listed.</Empty> : null);

function LockTable({ app, store, locks, empty }: Place & { locks: Lock[]; empty: string }) {
  const release = (it: Lock) => async () => {
    const path = route(app, ["lock", store, it.resourceId]);
    const { released } = await post<{ released: number }>(path, undefined, "DELETE");
    return `${it.resourceId} was taken from ${counted(released, "holder")}.`;
  };
  return (
    <Table
      rows={locks}
      id={(it) => it.resourceId}
      empty={empty}
      columns={[
        ["Lock", (it) => <strong>{it.resourceId}</strong>],
        ["Held by", (it) => it.holders.map((one) => `${one.lockOwner} (${one.mode})`).join(", ") || NONE, "text"],
        ["Since", (it) => <Time at={it.holders[0]?.since} />, "wide-only"],
        ["Expires", (it) => <Time at={it.holders[0]?.expiresAt} />, "wide-only"],
        [
          "Waiting",
          (it) => <span title={it.waiting.slice(0, 10).join(", ")}>{count(it.waiting.length)}</span>,
          "number",
        ],
        [
          "Actions",
          (it) => (
            <Action
              label="Release"
              question={`Take ${it.resourceId} from whoever holds it?`}
              detail="A holder that is still at work is stopped only where its fencing token is checked."
              isDestructive
              run={release(it)}
            />
          ),
          "number",
        ],
      ]}
    />
  );
}

export function Locks({ app, store, at }: Place & { at: Parameters }) {
  const name = at.locks === store ? at.lock : undefined;
  const list = usePoll<{ locks: Lock[]; more: boolean }>(name ? null : route(app, ["lock", store]));
  const one = usePoll<Lock>(name ? route(app, ["lock", store, name]) : null);
  return (
    <Card
      title={`Locks in ${store}`}
      tools={<Find label="Name of a lock" isExact value={name} to={(lock) => here({ locks: store, lock })} />}
    >
      {name ? (
        <Loaded from={one}>
          {(it) => <LockTable app={app} store={store} locks={it.holders.length ? [it] : []} empty="It is free." />}
        </Loaded>
      ) : (
        <Loaded from={list}>
          {({ locks, more }) => (
            <>
              <LockTable app={app} store={store} locks={locks} empty="This app holds no lock." />
              <More more={more} />
            </>
          )}
        </Loaded>
      )}
    </Card>
  );
}

function Members({ app, store, name }: Place & { name: string }) {
  const group = usePoll<Group>(route(app, ["groups", store, name]));
  const free = group.data?.slots.filter((slot) => !slot.member).length;
  return (
    <Card title={`Group ${name}`} tools={!!free && <Badge tone="warn">{counted(free, "slot")} without an owner</Badge>}>
      <Loaded from={group}>
        {({ members, slots }) => (
          <Table
            rows={members}
            empty="It has no members."
            columns={[
              ["Member", (it) => it.member, "text"],
              ["Slots", (it) => `${count(it.slots)} of ${count(slots.length)}`, "number"],
              ["Joined", (it) => <Time at={it.since} />, "number"],
              ["Expires", (it) => <Time at={it.expiresAt} />, "number wide-only"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Groups({ app, store, at }: Place & { at: Parameters }) {
  const list = usePoll<{ groups: string[]; more: boolean }>(route(app, ["groups", store]), 10_000).data;
  if (!list?.groups.length) return null;
  return (
    <>
      <Card title={`Groups in ${store}`}>
        <Table
          rows={list.groups}
          empty=""
          columns={[["Group", (group) => <a href={here({ groups: store, group })}>{group}</a>]]}
        />
        <More more={list.more} />
      </Card>
      {at.groups === store && at.group && <Members app={app} store={store} name={at.group} />}
    </>
  );
}
