import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { ConnectionPacer, FIRST_HANDSHAKE_MS, MAX_HANDSHAKES } from "./connection_pacer.ts";

Deno.test("a port with a full backlog gets few handshakes at once, and delays no other", async () => {
  using time = new FakeTime();
  const pacer = new ConnectionPacer(Infinity), { signal } = new AbortController();
  let isFull = true, handshakes = 0;
  const dial = (signal: AbortSignal) => (handshakes++, isFull ? sleep(60_000, signal) : Promise.resolve());
  const all = Promise.all(Array.from({ length: 100 }, () => pacer.connect({ port: 80, signal }, dial)));
  await assert.rejects(
    pacer.connect({ port: 81, signal }, () => Promise.reject(new Error("refused"))),
    /refused/,
  );
  assert.equal(handshakes, MAX_HANDSHAKES);
  isFull = false;
  await time.tick(FIRST_HANDSHAKE_MS);
  await all;
  assert.equal(handshakes, 100 + MAX_HANDSHAKES);
});
