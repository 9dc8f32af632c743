import assert from "node:assert/strict";
import { testSpec } from "../container/testing.ts";
import { HELPER_MEMORY_BYTES, HELPER_PATH } from "../contract/helper.ts";
import { directories } from "../lib/files.ts";
import { runtimeSite } from "../testing/runtime_site.ts";
import { Helpers } from "./helpers.ts";
import {
  checkRecovery,
  checkSandbox,
  checkUsers,
  deadline,
  outcome,
  readWhole,
  runScript,
} from "./testing.ts";

/** The variables would break the helper if it got them itself. */
const SANDBOX = {
  hasHelper: true,
  isIdle: true,
  args: [],
  env: ["GREETING=hi", "DENO_V8_FLAGS=--help", "LD_DEBUG=help"],
  memoryBytes: (32 << 20) + HELPER_MEMORY_BYTES,
};

Deno.test("the helper serves containers that have only BusyBox, and outlives the agent", async (t) => {
  await using site = await runtimeSite();
  const signal = deadline();
  const copies = `${site.dir}/data/helpers`;
  let pid = 0;
  {
    await using runtime = await site.open();
    using helpers = new Helpers(runtime.engine);
    await t.step("with runc", async () => {
      const container = await runtime.engine.create(testSpec("a", SANDBOX));
      const shim = /PPid:\s*(\d+)/.exec(Deno.readTextFileSync(`/proc/${container.pid}/status`))?.[1];
      const helper = helpers.of("a");
      await checkSandbox(helper);
      await checkRecovery(helper);
      await checkUsers(helper);
      assert.equal(runtime.io.execCount, 0);
      const shimBytes = () => Number(/wchar: (\d+)/.exec(Deno.readTextFileSync(`/proc/${shim}/io`))?.[1]);
      const before = shimBytes();
      const { length } = await readWhole(helper, "/tmp/file");
      assert.ok(shimBytes() - before < length / 10, "a file does not pass through containerd's shim");
      ({ pid } = await helper.start({ args: ["cat"], stdin: true, isBackground: true }, signal));
    });
    await t.step("as the container's user, beside a command", async () => {
      const options = { isIdle: false, args: ["sleep", "1000"], env: [], process: { user: "web" } };
      await runtime.engine.create(testSpec("c", { ...SANDBOX, ...options }));
      const helper = helpers.of("c");
      assert.equal((await runScript(helper, "id -u; echo $HOME")).stdout, "33\n/tmp\n");
      await assert.rejects(helper.writeFile("/etc/passwd", { data: [], signal }), { code: "denied" });
      assert.equal((await runScript(helper, "id -u", { user: "" })).stdout, "33\n");
      await assert.rejects(runScript(helper, "true", { user: "root" }), { code: "denied" });
      await assert.rejects(helper.stat("/", { user: "root", signal }), { code: "denied" });
      await runtime.engine.remove("c", { graceMs: 0 });
    });
    await t.step("with runsc", async () => {
      const options = { runtime: { name: "runsc", options: {} }, memoryBytes: 256 << 20, pidsLimit: 512 };
      await runtime.engine.create(testSpec("b", { ...SANDBOX, ...options }));
      await checkSandbox(helpers.of("b"));
      await checkUsers(helpers.of("b"));
      helpers.forget("b");
      await runtime.engine.remove("b", { graceMs: 0 });
    });
  }
  // As if an earlier release had left a copy that no container uses, and somebody else a directory.
  const [used] = await directories(copies);
  for (const name of ["0123456789abcdef", "foreign"]) {
    await Deno.mkdir(`${copies}/${name}/files`, { recursive: true });
  }
  await using runtime = await site.open();
  using helpers = new Helpers(runtime.engine);
  await runtime.engine.collectGarbage();
  assert.deepEqual((await directories(copies)).sort(), [used, "foreign"].sort());
  const helper = helpers.of("a");
  using process = await helper.connect(pid, signal);
  await helper.writeInput(pid, { data: [Uint8Array.of(120)], closes: true, signal });
  assert.equal((await outcome(process)).stdout, "x");
  assert.match(
    (await runScript(helper, `busybox ls ${HELPER_PATH}`)).stdout,
    /^helper\nld-.*\n(lib.*\n)+sandbox_helper.js\n$/,
  );

  await runtime.engine.remove("a", { graceMs: 0 });
  await assert.rejects(helper.list(signal), ({ code }) => code === "not-found" || code === "unavailable");
  await runtime.engine.collectGarbage();
  assert.deepEqual(await directories(copies), ["foreign"]);
});
