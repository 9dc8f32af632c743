import assert from "node:assert/strict";
import { writeAll } from "../../../runtime/lib/streams.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { Link, LinkClosed } from "../rpc/link.ts";
import { MAX_MESSAGE_BYTES, SocketTransport } from "../rpc/socket_transport.ts";
import { sumStats } from "../telemetry/counters.ts";
import type { AgentCalls } from "./protocol.ts";
import { checkedCalls, MAX_REPORTS_PER_SECOND, parseFailures, parseRequests, parseStats } from "./reports.ts";
import { pipe } from "./test_pipe.ts";

/** Returns the link of an agent that ignores all valid calls. */
function agentLink(conn: Pick<Deno.Conn, "read" | "write" | "close">) {
  const agent = {
    log() {},
    access() {},
    stale() {},
    wanted() {},
    ports() {},
    lookUp: () => Promise.resolve([]),
  };
  const transport = new SocketTransport(conn, { isTrusted: false });
  return new Link<{ ping(): void; set(...args: unknown[]): void }>(transport, checkedCalls(agent));
}

Deno.test("the agent's calls arrive whole, with maps, sets and infinite numbers", async () => {
  const [near, far] = pipe(1), sent = [new Map([["ü", new Set([Infinity])]]), undefined];
  new Link(new SocketTransport(far, { isTrusted: true }), (_, args) => assert.deepEqual(args, sent));
  await agentLink(near).call("set", ...sent);
});

Deno.test("a malformed or oversized message of the proxy ends its link", async () => {
  const lines = [
    "null",
    "no JSON",
    '{"id":7}',
    '{"method":"constructor","args":[]}',
    '{"method":"log","args":["constructor",""]}',
    '{"method":"ports","args":[["80 }"]]}',
    '{"method":"wanted"}',
    `{"method":"access","args":["${"x".repeat(MAX_MESSAGE_BYTES)}"]}`,
  ];
  for (const line of lines) {
    const [near, far] = pipe();
    const link = agentLink(near);
    const refused = assert.rejects(link.call("ping"), LinkClosed);
    await writeAll(far, new TextEncoder().encode(`${line}\n{"id":1}\n`));
    await refused;
  }
});

Deno.test("a proxy that calls the agent but reads no replies loses its link", async () => {
  const [near, far] = pipe();
  const link = agentLink({ ...near, write: () => new Promise(() => {}) });
  link.notify("set", "x".repeat(MAX_MESSAGE_BYTES));
  await writeAll(far, new TextEncoder().encode('{"id":1,"method":"wanted","args":[""]}\n'));
  assert.equal(await link.closed, "it reads no replies");
});

Deno.test("results of the proxy keep only the expected keys and types", () => {
  const stats = sumStats([]);
  assert.deepEqual(parseStats({ ...stats, requests: { ...stats.requests, other: 1 } }), stats);
  assert.throws(() => parseStats({ ...stats, bytesIn: "1" }), /malformed/);
  assert.throws(() => parseRequests([{ id: "a", count: 1, errors: 0, durations: 1e9 }]), /malformed/);
  assert.deepEqual(parseFailures([{ hostPort: 80, reason: "a\nb", more: 1 }]), [{
    hostPort: 80,
    reason: "a b",
  }]);
});

Deno.test("the proxy can neither flood the log nor write entries in the agent's name", () => {
  using _time = new FakeTime();
  const entries: unknown[] = [],
    call = checkedCalls(fake<AgentCalls>({ log: (...entry) => void entries.push(entry) }));
  for (let i = 0; i <= MAX_REPORTS_PER_SECOND; i++) {
    call("log", ["warn", "a\nb", { level: "x", process: "x", port: 1 }]);
  }
  assert.equal(entries.length, MAX_REPORTS_PER_SECOND);
  assert.deepEqual(entries[0], ["warn", "a b", { port: 1, process: "proxy" }]);
});
