import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { Allowlist } from "../../../runtime/access/allowlist.ts";
import { MountCalls } from "../../../runtime/userns/mount_calls.ts";
import type { LiveAgent } from "../support/live_agent.ts";

/** Steps for the mounts that depend on the whole spec of a container. `image` is a busybox. */
export async function mountSteps(
  t: Deno.TestContext,
  { agent, image }: { agent: LiveAgent; image: string },
): Promise<void> {
  const dir = `${agent.dir}/shared`;
  await new Allowlist(agent).add([`${dir}:suid`, "privileged"]);
  const run = runner(agent, image);

  await t.step("with rshared only a privileged workload passes its mounts on to the node", async () => {
    for (const name of ["early", "late"]) await Deno.mkdir(`${dir}/${name}`, { recursive: true });
    const calls = new MountCalls();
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

/**
 * Mounts the root of a node. Its agent needs a mount namespace of its own: unless the machine's mounts are shared, their copies
 * would keep other tests from removing their mount points.
 */
export async function mountRoot(agent: LiveAgent, image: string): Promise<void> {
  await new Allowlist(agent).add(["/:ro", "privileged"]);
  const same = ["/sys", "/dev", "/proc/diskstats", "/etc/localtime"].map((path) => `${path}:${path}:ro`);
  const flags = [...same, "/:/host:ro,rslave", "/var/run:/node-run:ro"].flatMap((each) => ["--volume", each]);
  const script = `ls /host/proc/${Deno.pid}/stat /sys/class; touch /host/etc 2>&1 | grep Read-only`;
  for (const more of [[], ["--privileged"]]) await runner(agent, image)([...flags, ...more], script);
}

function runner(agent: LiveAgent, image: string) {
  return async (flags: string[], script: string) => {
    const { code, err } = await agent.cli(["run", "--rm", ...flags, image, "sh", "-ec", script]);
    assert.equal(code, 0, err);
  };
}
