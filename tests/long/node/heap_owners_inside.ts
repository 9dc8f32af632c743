/** Takes a heap snapshot of an agent with an inspector from within its network, and prints its {@linkcode bytesByOwner} as JSON. */
import { INSPECTOR_PORT } from "../../e2e/support/live_agent.ts";

/** V8's format: `nodes` and `edges` are tables of numbers, row after row, and the edges are in the order of the nodes that they leave. */
interface HeapSnapshot {
  snapshot: { meta: { node_fields: string[]; node_types: [string[]]; edge_types: [string[]] } };
  nodes: number[];
  edges: number[];
  strings: string[];
}

const NODE = { type: 0, name: 1, bytes: 3, edges: 4 };
const EDGE = { type: 0, name: 1, target: 2, width: 3 };
/** Classes whose instances count as part of what refers to them. */
const CONTAINERS = /^(Object|Array|Map|Set|system|Uint8|Promise|Weak)/;

/**
 * Adds the size of each object to its owner: the last `Class.field` or captured variable on the shortest path from the roots. What V8
 * keeps in order to compile and optimize has the owner `code`.
 */
export function bytesByOwner(
  { snapshot: { meta }, nodes, edges, strings }: HeapSnapshot,
): Record<string, number> {
  const width = meta.node_fields.length;
  const firstEdges = [0];
  for (let at = 0; at < nodes.length; at += width) {
    firstEdges.push(firstEdges.at(-1)! + nodes[at + NODE.edges] * EDGE.width);
  }
  const bytes = new Map<string, number>();
  // Iteration includes the entries that are added meanwhile, which makes this a breadth-first search.
  const owners = new Map([[0, "roots"]]);
  for (const [at, inherited] of owners) {
    const type = meta.node_types[0][nodes[at + NODE.type]];
    const name = strings[nodes[at + NODE.name]];
    const owner = type === "code" || type === "object shape" ? "code" : inherited;
    const isInstance = type === "object" && !CONTAINERS.test(name);
    bytes.set(owner, (bytes.get(owner) ?? 0) + nodes[at + NODE.bytes]);
    for (let edge = firstEdges[at / width]; edge < firstEdges[at / width + 1]; edge += EDGE.width) {
      const kind = meta.edge_types[0][edges[edge + EDGE.type]];
      const target = edges[edge + EDGE.target];
      if (kind === "weak" || owners.has(target)) continue;
      const label = strings[edges[edge + EDGE.name]];
      if (kind === "property" && isInstance) owners.set(target, `${name}.${label}`);
      else owners.set(target, kind === "context" ? `variable ${label}` : owner);
    }
  }
  return Object.fromEntries(bytes);
}

async function takeSnapshot(): Promise<HeapSnapshot> {
  const [target] = await (await fetch(`http://127.0.0.1:${INSPECTOR_PORT}/json`)).json();
  const socket = new WebSocket(target.webSocketDebuggerUrl);
  let text = "";
  socket.onopen = () => socket.send(JSON.stringify({ id: 1, method: "HeapProfiler.takeHeapSnapshot" }));
  socket.onmessage = ({ data }) => {
    const { id, params } = JSON.parse(data);
    text += params?.chunk ?? "";
    if (id === 1) socket.close();
  };
  await new Promise((resolve) => socket.onclose = resolve);
  return JSON.parse(text);
}

if (import.meta.main) console.log(JSON.stringify(bytesByOwner(await takeSnapshot())));
