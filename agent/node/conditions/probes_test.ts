import assert from "node:assert/strict";
import { ECHO_MS, FULL_SIZES } from "../../cluster/peer/echo.ts";
import { networkProbe } from "./probes.ts";

const PEERS = [{ host: "a", port: 1 }, { host: "b", port: 1 }];

/** Runs the probe over links on which an echo takes these times. */
function probe(durationMs: (sizes: readonly number[]) => number): Promise<unknown> {
  return networkProbe(
    () => PEERS,
    new AbortController().signal,
    (_, { sizes, timeoutMs = ECHO_MS }) => Promise.resolve(durationMs(sizes) < timeoutMs),
  ).run();
}

Deno.test("a link that drops large packets is bad, but a congested one is not", async () => {
  await assert.rejects(probe((sizes) => sizes === FULL_SIZES ? Infinity : 1), /not to full-sized ones/);
  // The handshake and each message take a round trip.
  for (let rttMs = 100; rttMs < 10_000; rttMs += 100) await probe(({ length }) => (1 + length) * rttMs);
});
