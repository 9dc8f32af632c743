import assert from "node:assert/strict";
import { HELPER_MEMORY_BYTES } from "../../../runtime/contract/helper.ts";
import { Helpers } from "../../../runtime/sandbox/helpers.ts";
import {
  checkRecovery,
  checkSandbox,
  checkUsers,
  deadline,
  outcome,
} from "../../../runtime/sandbox/testing.ts";
import { vmBench } from "../../../runtime/vm/testing.ts";

Deno.test("the helper serves a microVM, and outlives the agent", async () => {
  await using bench = await vmBench();
  const id = bench.id();
  const memoryBytes = (64 << 20) + HELPER_MEMORY_BYTES;
  await bench.engine.create(
    bench.spec(id, { hasHelper: true, isIdle: true, env: ["GREETING=hi"], memoryBytes }),
  );
  let pid: number;
  {
    using helpers = new Helpers(bench.engine);
    await checkSandbox(helpers.of(id));
    await checkRecovery(helpers.of(id));
    await checkUsers(helpers.of(id));
    ({ pid } = await helpers.of(id).start({ args: ["cat"], stdin: true, isBackground: true }, deadline()));
  }
  await bench.runtime[Symbol.asyncDispose]();

  await using runtime = await bench.site.open();
  using helpers = new Helpers(runtime.engine);
  using process = await helpers.of(id).connect(pid, deadline());
  await helpers.of(id).writeInput(pid, { data: [Uint8Array.of(120)], closes: true, signal: deadline() });
  assert.equal((await outcome(process)).stdout, "x");
  await runtime.engine.remove(id, { graceMs: 0 });
});
