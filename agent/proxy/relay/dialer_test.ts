import assert from "node:assert/strict";
import type { Attempt } from "../sleep/local_workloads.ts";
import { RelayDialer } from "./dialer.ts";

Deno.test("a connection to a workload that wakes slowly outlasts the connect timeout", async () => {
  const never = (_: unknown, { signal }: Attempt) =>
    new Promise<never>((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
  const dialer = new RelayDialer({
    limits: { connectTimeoutMs: 1, wakeTimeoutMs: 60_000 },
    hops: { open: () => assert.fail() },
    workloads: { connect: never, awake: never },
  });
  dialer.slowWakers = new Set(["vm"]);
  const client = new AbortController();
  const connect = (id: string) =>
    dialer.connect({ id, upstream: { kind: "local", hostname: "10.0.0.2" } }, 80, {
      signal: client.signal,
      client: "c",
    });
  const waiting = assert.rejects(connect("vm"), /the client has left/);
  await assert.rejects(connect("container"), /no answer in time/);
  client.abort(new Error("the client has left"));
  await waiting;
});
