// Edges as a table, and one edge in detail.
import { insight, usePoll } from "../api";
import { Charts } from "../charts";
import type { Edge, EdgeList } from "../messages";
import { Card, figureColumns, LastFailure, Loaded, Table } from "../parts";
import { here, link, type Parameters, since } from "../place";
import { count, deed } from "../words";
import { TraceTable } from "./traces";

export const NO_TRAFFIC =
  "Nothing went through Outrigger in this time range. Call an app, publish an event, or choose a longer range.";
export const selecting = (it: Edge) => ({ from: it.app, kind: it.kind, target: it.target });

export function EdgeTable({ edges, to }: { edges: Edge[]; to: (edge: Edge) => string }) {
  const worstFirst = edges.toSorted((a, b) => b.figures.failed - a.figures.failed || b.figures.total - a.figures.total);
  return (
    <Table
      rows={worstFirst}
      empty={NO_TRAFFIC}
      columns={[
        [
          "Operation",
          (it) => (
            <a href={to(it)}>
              <strong>{it.app}</strong> {deed(it)}
            </a>
          ),
          "text",
        ],
        ...figureColumns<Edge>(),
        ["Retries", (it) => count(it.figures.retries), "number wide-only"],
        ["Degraded", (it) => count(it.figures.degraded), "number wide-only"],
        ["Last failure", (it) => it.lastFailure && <LastFailure failure={it.lastFailure} />, "text"],
      ]}
    />
  );
}

/** The operations of a selection, each with a link to its traces. */
export function Operations({ of }: { of: Parameters }) {
  const list = usePoll<EdgeList>(insight("edges", { ...of, since: since(), byOperation: true }));
  const traces = ({ app, kind, target, operation }: Edge) => link("traces", { from: app, kind, target, operation });
  return <Loaded from={list}>{(data) => <EdgeTable edges={data.edges} to={traces} />}</Loaded>;
}

export function EdgeDetails({ app, kind, target }: { app: string; kind: string; target: string }) {
  const of = { app, kind, target };
  return (
    <>
      <Card
        title={`${app} ${deed({ ...of, operation: "" })}`}
        tools={<a href={here({ from: "", kind: "", target: "" })}>Close</a>}
      >
        <Operations of={of} />
        <Charts of={of} />
      </Card>
      <Card title="Its recent traces">
        <TraceTable of={of} first={8} />
      </Card>
    </>
  );
}
