/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { SILENCE_MS, untilSilent } from "./silence.ts";

Deno.test("a stream is aborted when it falls silent, and not while messages come", async () => {
  using time = new FakeTime();
  let stream: AbortSignal | undefined;
  const messages = untilSilent(async function* (signal) {
    stream = signal;
    while (true) yield "message";
  }, new AbortController().signal);
  for (let count = 0; count < 3; count++) {
    await messages.next();
    await time.tick(SILENCE_MS - 1);
    assert.equal(stream!.aborted, false);
  }
  await time.tick(1);
  assert.equal(stream!.aborted, true);
  await messages.return(undefined);
});
