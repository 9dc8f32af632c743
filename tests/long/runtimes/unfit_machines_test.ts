import assert from "node:assert/strict";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { until } from "../../support/until.ts";

const SHIM = "containerd-shim-runc-v2";

/** Waits until `check` prints a line, and returns its exit code. */
async function checkPrints(agent: LiveAgent, line: RegExp): Promise<number> {
  let code = 0;
  await until(`check prints ${line}`, async () => {
    const result = await agent.cli(["check"]);
    code = result.code;
    return line.test(result.out);
  });
  return code;
}

Deno.test("a machine that cannot work is told why, and recovers after its repair", async (t) => {
  await using agent = await LiveAgent.prepare();
  const bin = `${agent.dir}/bin`;
  await Deno.mkdir(bin);
  const install = (name: string, script: string) =>
    Deno.writeTextFile(`${bin}/${name}`, `#!/bin/sh\n${script}\n`, { mode: 0o755 });
  agent.wrapper = ["env", `PATH=${bin}:${Deno.env.get("PATH")}`];
  agent.flags = ["--cni-path", bin, "--cni-path", "/usr/lib/cni"];
  await install("host-local", `echo '{"cniVersion":"0.3.1","supportedVersions":["0.3.0","0.3.1"]}'`);
  // The version of Ubuntu 22.04.
  await install("restic", "echo restic 0.12.1 compiled with go1.18.1 on linux/amd64");
  await install(
    SHIM,
    `[ ! -e ${bin}/broken ] || { echo out of order >&2; exit 1; }; exec /usr/bin/${SHIM} "$@"`,
  );
  await Deno.writeTextFile(`${bin}/broken`, "");

  await t.step("old CNI plugins keep the agent from being ready", async () => {
    const repair = async () => {
      assert.equal(
        await checkPrints(agent, /host-local does not support version 0\.4\.0.*upgrade the package/),
        2,
      );
      assert.equal(await agent.isReady(), false);
      await Deno.remove(`${bin}/host-local`);
    };
    await Promise.all([agent.run(), repair()]);
  });

  await t.step("only the trial container shows a broken shim, and it leaves nothing", async () => {
    const before = await agent.inventory();
    assert.equal(await checkPrints(agent, /a test container does not run \(.*out of order/), 2);
    assert.equal(await agent.isReady(), true);
    await Deno.remove(`${bin}/broken`);
    await checkPrints(agent, /^WARNING: /);
    await until(
      "nothing is left",
      async () => JSON.stringify(await agent.inventory()) === JSON.stringify(before),
    );
    assert.deepEqual(await agent.list(), []);
  });

  await t.step("an old restic is a warning until it is replaced", async () => {
    assert.equal(await checkPrints(agent, /its restic 0\.12\.1 is too old for backups/), 1);
    await Deno.remove(`${bin}/restic`);
    await checkPrints(agent, /^OK/);
  });
});
