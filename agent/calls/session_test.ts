import assert from "node:assert/strict";
import { returnFreeMemory } from "../../runtime/deno/free_memory.ts";
import type { ProcessSession } from "../../runtime/engine.ts";
import { fake } from "../../tests/support/fake.ts";
import { until } from "../../tests/support/until.ts";
import { bridge } from "./session.ts";

Deno.test("an open session does not retain the output that it has passed on", async () => {
  let first: WeakRef<Uint8Array> | undefined;
  async function* output() {
    for (;;) {
      const data = new Uint8Array(8);
      first ??= new WeakRef(data);
      yield { stream: "stdout", data } as const;
    }
  }
  const session = fake<ProcessSession>({ output: output(), async [Symbol.asyncDispose]() {} });
  const chunks = bridge(session, ReadableStream.from([]), new AbortController().signal);
  await until("the first chunk is collected", async () => {
    assert.equal((await chunks.next()).done, false);
    returnFreeMemory();
    return first!.deref() === undefined;
  });
  await chunks.return(undefined);
});
