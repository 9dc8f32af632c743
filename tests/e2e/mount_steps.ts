import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Allowlist } from "../../runtime/allowlist.ts";
import { MountCalls } from "../../runtime/userns/mount_calls.ts";
import type { LiveAgent } from "./live_agent.ts";

/** Steps for the mounts that depend on the whole spec of a container. `image` is a busybox. */
export async function mountSteps(
  t: Deno.TestContext,
  { agent, image }: { agent: LiveAgent; image: string },
): Promise<void> {
  const dir = `${agent.dir}/shared`;
  await new Allowlist(agent).add(["/:ro", `${dir}:suid`, "privileged"]);
  const run = async (flags: string[], script: string) => {
    const { code, err } = await agent.cli(["run", "--rm", ...flags, image, "sh", "-ec", script]);
    assert.equal(code, 0, err);
  };

  await t.step("a workload has the node's root, /sys, /dev and time zone", async () => {
    const same = ["/sys", "/dev", "/proc/diskstats", "/etc/localtime"].map((path) => `${path}:${path}:ro`);
    const flags = [...same, "/:/host:ro,rslave", "/var/run:/node-run:ro"].flatMap((
      each,
    ) => ["--volume", each]);
    for (const more of [[], ["--privileged"]]) {
      await run([...flags, ...more], `ls /host/proc/${Deno.pid}/stat /sys/class >/dev/null`);
    }
  });

  await t.step("with rshared only a privileged workload passes its mounts on to the node", async () => {
    for (const name of ["early", "late"]) await Deno.mkdir(`${dir}/${name}`, { recursive: true });
    using calls = new MountCalls();
    using mounted = new DisposableStack();
    calls.share(mounted.adopt(dir, (path) => calls.unmount(path)));
    calls.mountMemory(`${dir}/early`);
    const refused = await agent.cli(["run", "--rm", "--volume", `${dir}:/a`, image, "true"]);
    assert.match(refused.err, /ramfs cannot translate the owners .* --userns host/);
    calls.unmount(`${dir}/early`);
    calls.bind(await Deno.makeTempDir({ dir }), `${dir}/early`);
    await Deno.writeTextFile(`${dir}/early/marker`, "");
    for (
      const flags of [["--cap-add", "SYS_ADMIN", "--security-opt", "apparmor=unconfined"], ["--privileged"]]
    ) {
      await run(
        [...flags, "--volume", `${dir}:/a:rshared`],
        "mount -t tmpfs none /a/late; cp /a/early/marker /a/late",
      );
      assert.equal(existsSync(`${dir}/late/marker`), flags.includes("--privileged"));
    }
    assert.ok(existsSync(`${dir}/early/marker`));
  });
}
