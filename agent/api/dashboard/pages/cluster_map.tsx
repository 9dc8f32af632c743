import { useState } from "preact/hooks";
import type { NodeView } from "../../../../proto/gen/hypercore/v1/dashboard_pb.ts";
import type { Cluster } from "../cluster.ts";
import { formatMapName, formatMs } from "../format.ts";

/** Maximum number of nodes for which the map is shown. With more nodes, it would be unreadable. */
export const MAX_MAP_NODES = 24;

const HEIGHT = 290;
const RADIUS = 22;
/** Widths of the map on phones (`narrow`) and on larger screens. */
const WIDTHS = { narrow: 360, wide: 920 };
const NARROW_PIXELS = 760;

interface Place {
  node: NodeView;
  x: number;
  y: number;
}

/** Map of the cluster: nodes in an ellipse, with the round-trip times from the selected node. A node's ring shows its CPU load. */
export function ClusterMap({ cluster, nodes }: { cluster: Cluster; nodes: readonly NodeView[] }) {
  const [from, setFrom] = useState<string>();
  const width = innerWidth <= NARROW_PIXELS ? WIDTHS.narrow : WIDTHS.wide;
  const places = nodes.map((node, index): Place => {
    const angle = (index / nodes.length - 0.25) * 2 * Math.PI;
    return {
      node,
      x: width / 2 + Math.cos(angle) * (width / 2 - 50),
      y: HEIGHT / 2 + Math.sin(angle) * (HEIGHT / 2 - 44) - 16,
    };
  });
  const origin = places.find(({ node }) => node.id === from) ?? places.find(({ node }) => node.isSelf) ??
    places[0];
  return (
    <>
      <div class="choice" role="group" aria-label="Round-trip times from">
        <span>From</span>
        {nodes.map(({ id, name, status }) => (
          <button
            key={id}
            type="button"
            aria-pressed={id === origin.node.id}
            disabled={status !== "live"}
            onClick={() => setFrom(id)}
          >
            {name}
          </button>
        ))}
      </div>
      <svg
        class="map"
        viewBox={`0 0 ${width} ${HEIGHT}`}
        role="img"
        aria-label={describe(cluster, origin, places)}
      >
        <Links cluster={cluster} places={places} />
        {places.map((to) => <Time key={to.node.id} cluster={cluster} from={origin} to={to} />)}
        {places.map((place) => (
          <NodeMark key={place.node.id} cluster={cluster} {...place} isOrigin={place === origin} />
        ))}
      </svg>
    </>
  );
}

/**
 * Lines between all live nodes. All intact connections share one SVG path, and all interrupted ones another, because there can be
 * hundreds of lines.
 */
function Links({ cluster, places }: { cluster: Cluster; places: readonly Place[] }) {
  const live = places.filter(({ node }) => node.status === "live");
  const lines = { link: "", cut: "" };
  for (const [index, a] of live.entries()) {
    for (const b of live.slice(index + 1)) {
      lines[cluster.isCut(a.node.id, b.node.id) ? "cut" : "link"] += `M${a.x} ${a.y}L${b.x} ${b.y}`;
    }
  }
  return (
    <>
      <path class="link" d={lines.link} />
      <path class="cut" d={lines.cut} />
    </>
  );
}

/** Line between two nodes, with their round-trip time as a label. */
function Time({ cluster, from, to }: { cluster: Cluster; from: Place; to: Place }) {
  const rttMs = cluster.rttMs(from.node.id, to.node.id);
  if (from === to || to.node.status !== "live" || rttMs === undefined) return null;
  const isCut = cluster.isCut(from.node.id, to.node.id);
  return (
    <>
      <line class={isCut ? "cut" : "link strong"} x1={from.x} y1={from.y} x2={to.x} y2={to.y} />
      <text class="rtt" x={to.x} y={to.y + RADIUS + 32}>{isCut ? "cut" : formatMs(rttMs)}</text>
    </>
  );
}

function NodeMark({ cluster, node, x, y, isOrigin }: Place & { cluster: Cluster; isOrigin: boolean }) {
  const { cpus = 1 } = cluster.metrics.nodes.get(node.id) ?? {};
  const load = Math.min(1, cluster.metrics.of(node.id).cpus / cpus);
  const round = 2 * Math.PI * RADIUS;
  return (
    <g class={`node ${node.status}${isOrigin ? " origin" : ""}`}>
      <title>{node.name}</title>
      <circle cx={x} cy={y} r={RADIUS} />
      {node.status === "live" && (
        <circle
          class="load"
          cx={x}
          cy={y}
          r={RADIUS}
          stroke-dasharray={`${load * round} ${round}`}
          transform={`rotate(-90 ${x} ${y})`}
        />
      )}
      <text class="inner" x={x} y={y + 4}>
        {node.status === "live" ? `${Math.round(load * 100)}%` : node.status === "left" ? "left" : "down"}
      </text>
      <text x={x} y={y + RADIUS + 17}>{formatMapName(node.name)}</text>
    </g>
  );
}

/** Returns a text alternative of the map for screen readers. */
function describe(cluster: Cluster, from: Place, places: readonly Place[]): string {
  const times = places.filter((to) => to !== from).map(({ node: { id, name, status } }) => {
    const rttMs = cluster.rttMs(from.node.id, id);
    if (status !== "live") return `${name} is ${status}`;
    if (cluster.isCut(from.node.id, id)) return `${name} is cut off`;
    return `${name} ${rttMs === undefined ? "not measured yet" : formatMs(rttMs)}`;
  });
  return `Round-trip times from ${from.node.name}: ${times.join(", ")}`;
}
