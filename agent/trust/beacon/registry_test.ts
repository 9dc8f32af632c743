import assert from "node:assert/strict";
import { seededRandom } from "../../../gossip/mod.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { verify } from "./identity.ts";
import { BeaconPublisher } from "./metadata.ts";
import {
  CHANGED_MS,
  HEALTH_MS,
  MAX_REGISTRY_ANSWER_BYTES,
  REGISTER_MS,
  registrationText,
  Registry,
  REGISTRY_BACKOFF,
  registryClient,
  RegistryLink,
} from "./registry.ts";
import { endpointText, parseRegistryEndpoint } from "./registry_endpoint.ts";
import { memoryIdentity } from "./testing.ts";
import { until } from "../../../tests/support/until.ts";

const link = () => new RegistryLink({ random: seededRandom(1) });

Deno.test("a reachable registry gets registrations and health checks", () => {
  const one = link();
  assert.equal(one.due(0), "health");
  assert.equal(one.healthy(0), "register");
  one.registered(0);
  assert.deepEqual(one.state, { kind: "connected" });
  assert.equal(one.due(HEALTH_MS - 1), undefined);
  assert.equal(one.due(HEALTH_MS), "health");
  assert.equal(one.healthy(HEALTH_MS), undefined);
  assert.equal(one.due(REGISTER_MS), "register");
  one.registered(REGISTER_MS);
  one.changed();
  assert.equal(one.due(REGISTER_MS + CHANGED_MS - 1), undefined);
  assert.equal(one.due(REGISTER_MS + CHANGED_MS), "register");
});

Deno.test("an unreachable registry is retried with backoff and gets a new registration", () => {
  const one = link();
  let nowMs = 0;
  const pauses: number[] = [];
  for (let i = 0; i < 12; i++) {
    assert.equal(one.due(nowMs), "health");
    one.failed("no node has this address", nowMs);
    assert.equal(one.due(nowMs), undefined);
    pauses.push(one.nextMs - nowMs);
    nowMs = one.nextMs;
  }
  pauses.forEach((pause, i) => {
    const most = Math.min(REGISTRY_BACKOFF.maxMs, REGISTRY_BACKOFF.firstMs * 2 ** i);
    assert.ok(pause >= most / 2 && pause <= most, `pause ${i}: ${pause}`);
  });
  assert.deepEqual(one.state, { kind: "disconnected", reason: "no node has this address" });
  assert.equal(one.healthy(nowMs), "register");
  one.registered(nowMs);
  one.failed("gone", nowMs);
  assert.ok(one.nextMs - nowMs <= REGISTRY_BACKOFF.firstMs);
});

Deno.test("only http, https and tcp endpoints are accepted", () => {
  for (
    const [text, shown] of [
      ["http://registry:9000", "http://registry:9000"],
      ["https://registry.example/beacons/", "https://registry.example/beacons"],
      ["tcp://127.0.0.1:9000", "tcp://127.0.0.1:9000"],
      ["tcp://[::1]:9000", "tcp://[::1]:9000"],
    ]
  ) assert.equal(endpointText(parseRegistryEndpoint(text)), shown);
  for (
    const [text, reason] of [
      ["registry", /not a URL/],
      ["ftp://x:1", /must begin with http/],
      ["tcp://x", /not tcp:\/\/host:port/],
      ["tcp://x:1/y", /not tcp:\/\/host:port/],
      ["http://u:p@x", /more than/],
      ["http://x/?y", /more than/],
    ] as const
  ) assert.throws(() => parseRegistryEndpoint(text), reason);
});

Deno.test("a registration is signed by its node", () => {
  const identity = memoryIdentity();
  const beacon = new BeaconPublisher(identity).publish({
    capabilities: ["kvm"],
    queueDepth: 0,
    pricePerGb: 0.25,
    reputation: 0.5,
    startingReputation: 0.5,
    latencyMs: 1.5,
  }, 7);
  const text = registrationText(identity, { nodeName: "n1", version: "1", beacon, nowMs: 9 });
  const { registration, signature } = JSON.parse(text);
  const bytes = new TextEncoder().encode(registration);
  const isSigned = (key: Uint8Array) =>
    verify(key, "hypercore/register/1", bytes, Uint8Array.fromBase64(signature));
  assert.deepEqual([isSigned(identity.publicKey), isSigned(memoryIdentity().publicKey)], [true, false]);
  const { node, name, beacon: { price_per_gb, latency_ms } } = JSON.parse(registration);
  assert.deepEqual([node, name, price_per_gb, latency_ms], [identity.nodeId, "n1", "0.25", "1.5"]);
});

/** Starts a registry over HTTP. */
function httpRegistry() {
  const seen: string[] = [];
  let isHealthy = true;
  const server = Deno.serve({ hostname: "127.0.0.1", port: 0, onListen() {} }, async (request) => {
    const { pathname } = new URL(request.url);
    seen.push(`${request.method} ${pathname} ${await request.text()}`);
    return new Response(null, { status: isHealthy ? 204 : 503 });
  });
  return {
    seen,
    port: server.addr.port,
    setHealthy: (value: boolean) => isHealthy = value,
    [Symbol.asyncDispose]: () => server.shutdown(),
  };
}

/** Starts a registry over TCP that responds to each line with `answer`. */
function tcpRegistry(answer: string) {
  const seen: string[] = [];
  const listener = Deno.listen({ hostname: "127.0.0.1", port: 0 });
  const serve = async () => {
    for await (const connection of listener) {
      using _connection = connection;
      try {
        const buffer = new Uint8Array(65_536);
        let text = "";
        while (!text.includes("\n")) {
          const read = await connection.read(buffer);
          if (read === null) break;
          text += new TextDecoder().decode(buffer.subarray(0, read));
        }
        seen.push(text.trimEnd());
        for (const piece of answer.match(/[^]{1,40000}/g) ?? []) {
          await connection.write(new TextEncoder().encode(piece));
        }
      } catch {
        // The client has disconnected.
      }
    }
  };
  const served = serve();
  return {
    seen,
    port: (listener.addr as Deno.NetAddr).port,
    async [Symbol.asyncDispose]() {
      listener.close();
      await served;
    },
  };
}

Deno.test("a node registers with an HTTP registry once it is reachable", async () => {
  const states: boolean[] = [];
  await using server = httpRegistry();
  server.setHealthy(false);
  await using registry = new Registry({
    endpoint: parseRegistryEndpoint(`http://127.0.0.1:${server.port}/beacons/`),
    registration: () => '{"registration":"r","signature":"s"}',
    onState: (isConnected) => states.push(isConnected),
    log: silentLog,
  });
  registry.start();
  await until("it is found to be down", () => states.length === 1);
  assert.equal(registry.state.kind, "disconnected");
  server.seen.length = 0;
  server.setHealthy(true);
  await until("it is registered with", () => registry.state.kind === "connected");
  assert.deepEqual(states, [false, true]);
  assert.deepEqual(server.seen, [
    "GET /beacons/health ",
    'POST /beacons/register {"registration":"r","signature":"s"}',
  ]);
});

Deno.test("an HTTP registry that refuses or times out counts as disconnected", async () => {
  await using server = httpRegistry();
  const client = registryClient({ kind: "http", base: `http://127.0.0.1:${server.port}` });
  const { signal } = new AbortController();
  await client.health(signal);
  await client.register("{}", signal);
  server.setHealthy(false);
  await assert.rejects(client.health(signal), /it responded to \/health with status 503/);
  await assert.rejects(client.register("{}", signal), /it responded to \/register with status 503/);
  const aborted = AbortSignal.abort(new Error("stop"));
  await assert.rejects(client.health(aborted));
  const gone = httpRegistry();
  await gone[Symbol.asyncDispose]();
  const away = registryClient({ kind: "http", base: `http://127.0.0.1:${gone.port}` });
  await assert.rejects(away.health(signal));
});

Deno.test("a TCP registry accepts with a line of JSON, any other response is a failure", async () => {
  const { signal } = new AbortController();
  const clientOf = (port: number) => registryClient({ kind: "tcp", host: "127.0.0.1", port });
  {
    await using server = tcpRegistry('{"ok":true}\n');
    await using registry = new Registry({
      endpoint: { kind: "tcp", host: "127.0.0.1", port: server.port },
      registration: () => '{"registration":"r"}',
      log: silentLog,
    });
    registry.start();
    await until("it is registered with", () => registry.state.kind === "connected");
    assert.deepEqual(server.seen, [
      '{"type":"health"}',
      '{"type":"register","registration":{"registration":"r"}}',
    ]);
  }
  for (
    const [answer, reason] of [
      ['{"ok":false,"error":"full"}\n', /it refused: full/],
      ["null\n", /it refused/],
      ["hello\n", /JSON/],
      ["", /closed the connection without a response/],
      ["x".repeat(2 * MAX_REGISTRY_ANSWER_BYTES), /longer than|reset/],
    ] as const
  ) {
    await using server = tcpRegistry(answer);
    await assert.rejects(clientOf(server.port).health(signal), reason);
  }
});
