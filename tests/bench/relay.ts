import { makeNodeCertificate } from "../../agent/proxy/hop/test_node.ts";
import { writeAll } from "../../agent/proxy/io/conn.ts";
import { fingerprintOf, type RelayTable, type RelayTarget } from "../../agent/proxy/mod.ts";
import { writeCertificate } from "../../agent/proxy/testing/certificate.ts";
import { freePort } from "../support/free_port.ts";
import { machineFacts } from "./support/agent.ts";
import { rssMiB } from "./support/measure.ts";
import { selectMs, startPostgres } from "./support/postgres_server.ts";
import { type Peer, start, startHaproxyRelay } from "./support/proxy_peers.ts";
import type { RelayProcessOptions } from "./support/relay_process.ts";
import { median } from "./support/stats.ts";

const OWNER = "127.0.0.1", OTHER = "127.0.0.2";
const ROUNDS = 5;
const BULK_BYTES = 1 << 30;
const PART_BYTES = 1 << 18;
const IDLE_CONNECTIONS = 5_000;
/** Connections opened before the first reading of the memory, so that it includes compiled code. */
const WARM_CONNECTIONS = 500;

/** Ways to the workload: directly, through its own node, through another one, and through two nodes that run HAProxy instead. */
const WAYS = ["direct", "own node", "other node", "other node, HAProxy"] as const;
type Way = typeof WAYS[number];

interface Endpoint {
  hostname: string;
  port: number;
}

/**
 * Compares relayed TCP connections with direct ones: `SELECT 1` in PostgreSQL, a transfer of 1 GiB, and the memory of
 * both nodes per open connection. All processes share this machine's CPUs. Returns Markdown.
 */
export async function relayBench(): Promise<string> {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir();
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const postgres = stack.use(await startPostgres(dir));
  const sink = stack.use(await startScript("sink", freePort(), String));
  const tls = await writeCertificate(dir, "app.test");
  const startHaproxy = async (upstreamPort: number) =>
    stack.use(await startHaproxyRelay({ dir, port: freePort(), upstreamPort, tls })).port;
  const endpoint = (nodes: Nodes, haproxyPort: number, way: Way): Endpoint =>
    way === "other node, HAProxy" ? { hostname: "127.0.0.1", port: haproxyPort } : nodes.endpoint(way);
  const queries = stack.use(await startNodes(postgres.port)), queryPort = await startHaproxy(postgres.port);
  const rows = new Map(WAYS.map((way) => [way, { queryMs: [] as number[], gibPerSecond: [] as number[] }]));
  for (let round = 0; round < ROUNDS; round++) {
    for (const way of WAYS) {
      rows.get(way)!.queryMs.push(await selectMs(endpoint(queries, queryPort, way), dir));
    }
  }
  const transfers = stack.use(await startNodes(sink.port)), transferPort = await startHaproxy(sink.port);
  for (let round = 0; round < ROUNDS; round++) {
    for (const way of WAYS) {
      rows.get(way)!.gibPerSecond.push(await transfer(endpoint(transfers, transferPort, way)));
    }
  }
  const [queryMs, speed] = [median(rows.get("direct")!.queryMs), median(rows.get("direct")!.gibPerSecond)];
  const lines = [...rows].map(([way, row]) => {
    const [ms, gib] = [median(row.queryMs), median(row.gibPerSecond)];
    const cells = [way, ms.toFixed(3), (ms / queryMs).toFixed(2), gib.toFixed(2), (gib / speed).toFixed(2)];
    return `| ${cells.join(" | ")} |`;
  });
  const memory = await idleKiB(stack.use(await startNodes(sink.port)));
  return [
    `${machineFacts()}; medians of ${ROUNDS} turns`,
    "",
    "| connection | SELECT 1, p50 ms | ÷ direct | GiB/s | ÷ direct |",
    "|---|---|---|---|---|",
    ...lines,
    "",
    `Memory per connection with ${IDLE_CONNECTIONS} open ones: ${
      memory.join(" and ")
    } KiB (first node, owner).`,
  ].join("\n");
}

/** Sends {@linkcode BULK_BYTES}. Returns GiB per second. */
async function transfer(endpoint: Endpoint): Promise<number> {
  using conn = await open(endpoint);
  const part = new Uint8Array(PART_BYTES).fill(120);
  const beganMs = performance.now();
  for (let sent = 0; sent < BULK_BYTES; sent += part.length) await writeAll(conn, part);
  await conn.closeWrite();
  await conn.read(new Uint8Array(1));
  return BULK_BYTES / 2 ** 30 / ((performance.now() - beganMs) / 1000);
}

/** Connects to the sink, and waits until it answers. */
async function open(endpoint: Endpoint): Promise<Deno.Conn> {
  const conn = await Deno.connect(endpoint);
  await conn.write(Uint8Array.of(1));
  await conn.read(new Uint8Array(1));
  return conn;
}

/** Opens idle connections through both nodes. Returns the growth of each node's memory per connection, KiB. */
async function idleKiB(nodes: Nodes): Promise<string[]> {
  const endpoint = nodes.endpoint("other node");
  const connections: Deno.Conn[] = [];
  const grow = async (count: number) => {
    for (let i = 0; i < count; i++) connections.push(await open(endpoint));
  };
  try {
    await grow(WARM_CONNECTIONS);
    const before = nodes.peers.map(({ pid }) => rssMiB(pid));
    await grow(IDLE_CONNECTIONS);
    return nodes.peers.map(({ pid }, i) => ((rssMiB(pid) - before[i]) * 1024 / IDLE_CONNECTIONS).toFixed(1));
  } finally {
    for (const conn of connections) conn.close();
  }
}

interface Nodes extends AsyncDisposable {
  /** The first node and the owner of the workload. */
  peers: readonly [Peer, Peer];
  endpoint(way: Exclude<Way, "other node, HAProxy">): Endpoint;
}

/** Starts two nodes that publish a port of this machine. */
async function startNodes(port: number): Promise<Nodes> {
  const hostPort = freePort();
  await using stack = new AsyncDisposableStack();
  const startNode = async (address: string, upstream: RelayTarget["upstream"]) => {
    const identity = {
      node: address,
      certificate: await makeNodeCertificate(),
      bindHosts: [address],
      port: freePort(),
    };
    const table: RelayTable = {
      services: [],
      published: [{ hostPort, protocol: "tcp", port, targets: [{ id: "app", upstream }] }],
      workloads: [{ id: "app", address: "127.0.0.1" }],
    };
    const options: RelayProcessOptions = { identity, table, workers: 1 };
    const peer = await startScript("relay", hostPort, () => JSON.stringify(options), address);
    return { identity, peer: stack.use(peer) };
  };
  const owner = await startNode(OWNER, { kind: "local", hostname: "127.0.0.1" });
  const { certificate, port: hopPort } = owner.identity;
  const fingerprint = fingerprintOf(certificate.cert);
  const upstream = { kind: "peer", node: OWNER, hostname: OWNER, port: hopPort, fingerprint } as const;
  const first = await startNode(OTHER, upstream);
  const started = stack.move();
  return {
    peers: [first.peer, owner.peer],
    endpoint: (way) =>
      way === "direct"
        ? { hostname: "127.0.0.1", port }
        : { hostname: way === "own node" ? OWNER : OTHER, port: hostPort },
    [Symbol.asyncDispose]: () => started.disposeAsync(),
  };
}

/** Starts `support/<name>_process.ts`, and waits until its port is open. */
async function startScript(
  name: string,
  port: number,
  argument: (port: number) => string,
  hostname = "127.0.0.1",
): Promise<Peer & { port: number }> {
  const script = new URL(`./support/${name}_process.ts`, import.meta.url).pathname;
  const command = [Deno.execPath(), "run", "-A", "--unstable-net", script, argument(port)];
  return Object.assign(await start(name, command, port, { hostname }), { port });
}
