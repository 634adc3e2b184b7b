// Draws a directed graph whose nodes and arrows are links. It is laid out only when its shape changes.
import dagre from "@dagrejs/dagre";
import { useMemo } from "preact/hooks";
import type { Tone } from "./parts";

export type Node = { id: string; name: string; note: string; isApp: boolean; tone: Tone; href?: string };
export type Arrow = {
  id: string;
  from: string;
  to: string;
  label: string;
  title: string;
  tone: Tone;
  isEvent: boolean;
  isSelected?: boolean;
  href: string;
};
type Point = { x: number; y: number };

/** Larger graphs take seconds to lay out, and cannot be read. */
export const NODES_MAX = 100;
export const ARROWS_MAX = 250;
const NODE_HEIGHT = 46;
const cut = (text: string) => (text.length > 26 ? `${text.slice(0, 25)}…` : text);
const widthOf = (node: Node) => Math.max(104, cut(node.name).length * 7.6 + 28);

function layOut(nodes: Node[], arrows: Arrow[]) {
  const graph = new dagre.graphlib.Graph({ multigraph: true });
  graph.setGraph({ rankdir: "LR", nodesep: 26, ranksep: 48, edgesep: 16, marginx: 16, marginy: 16 });
  for (const node of nodes) graph.setNode(node.id, { width: widthOf(node), height: NODE_HEIGHT });
  for (const it of arrows) graph.setEdge(it.from, it.to, { width: 96, height: 34, labelpos: "c" }, it.id);
  dagre.layout(graph);
  return graph;
}

/** A curve from the first point to the last, which the others bend. */
function curve(points: Point[]): string {
  const parts = points.map(({ x, y }, at) => {
    const next = points[at + 1];
    if (at === 0 || !next) return `${at ? "L" : "M"}${x},${y}`;
    return `Q${x},${y} ${(x + next.x) / 2},${(y + next.y) / 2}`;
  });
  return parts.join(" ");
}

/** A curve from a node back to itself, through a label at the height `through`. */
function loop({ x = 0, y = 0 }: Partial<Point>, through: number): string {
  const side = y + (Math.sign(through - y) * NODE_HEIGHT) / 2;
  return `M${x - 24},${side} V${through} H${x + 24} V${side}`;
}

export function Graph({ nodes, arrows }: { nodes: Node[]; arrows: Arrow[] }) {
  const shape = JSON.stringify([nodes, arrows].map((all) => all.map((it) => it.id).sort()));
  const graph = useMemo(() => layOut(nodes, arrows), [shape]);
  const { width = 0, height = 0 } = graph.graph();
  return (
    <div class="scroll graph">
      <svg viewBox={`0 0 ${width} ${height}`} style={{ maxWidth: `${width * 1.1}px`, minWidth: `${width * 0.75}px` }}>
        <title>Graph</title>
        {["plain", "warn", "bad"].map((tone) => (
          <marker
            id={`head-${tone}`}
            class={tone}
            viewBox="0 0 8 8"
            refX="8"
            refY="4"
            markerWidth="9"
            markerHeight="9"
            markerUnits="userSpaceOnUse"
            orient="auto"
          >
            <path d="M0,0 8,4 0,8z" />
          </marker>
        ))}
        {arrows.map((it) => {
          const { points = [], x = 0, y = 0 } = graph.edge(it.from, it.to, it.id);
          const [first, second] = it.label.split("\n");
          return (
            <a key={it.id} href={it.href} class={`arrow ${it.tone}`} aria-current={!!it.isSelected}>
              <title>{`${it.title}: ${it.label}`}</title>
              <path
                d={it.from === it.to ? loop(graph.node(it.from), y) : curve(points)}
                class={it.isEvent ? "event" : ""}
                marker-end={`url(#head-${it.tone})`}
              />
              <rect x={x - 48} y={y - 17} width="96" height="34" rx="6" />
              <text x={x} y={y - 3}>
                {first}
              </text>
              <text x={x} y={y + 11}>
                {second}
              </text>
            </a>
          );
        })}
        {nodes.map((it) => {
          const { x = 0, y = 0 } = graph.node(it.id);
          return (
            <a key={it.id} href={it.href} class={`node ${it.tone} ${it.isApp ? "app" : ""}`}>
              <title>{it.name}</title>
              <rect
                x={x - widthOf(it) / 2}
                y={y - NODE_HEIGHT / 2}
                width={widthOf(it)}
                height={NODE_HEIGHT}
                rx={it.isApp ? 8 : 23}
              />
              <text x={x} y={y - 2} class="name">
                {cut(it.name)}
              </text>
              <text x={x} y={y + 13}>
                {cut(it.note)}
              </text>
            </a>
          );
        })}
      </svg>
    </div>
  );
}
