import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { runtimeVersions } from "../../support/runtime_versions.ts";
import { until } from "../../support/until.ts";
import { HTTP_PORT, LiveAgent } from "../../e2e/support/live_agent.ts";

const IMAGE = "test/web:1";
const WEB = ["--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080"];
/** Prints the limits of memory and processes, with either version of cgroups. */
const LIMITS =
  "cd /sys/fs/cgroup; cat memory.max pids.max 2>&- || cat memory/memory.limit_in_bytes pids/pids.max";

Deno.test("workloads run while runc and crun are upgraded, broken and repaired", async (t) => {
  const versions = await runtimeVersions();
  await using agent = await LiveAgent.prepare();
  const bin = `${agent.dir}/bin`;
  await Deno.mkdir(bin);
  agent.wrapper = ["env", `PATH=${bin}:${Deno.env.get("PATH")}`];
  /** Replaces a program as a package manager does, while the agent and its workloads run. */
  const install = async (name: string, path: string) => {
    await Deno.symlink(path, `${bin}/new`);
    await Deno.rename(`${bin}/new`, `${bin}/${name}`);
  };
  await Deno.mkdir(`${agent.dir}/folder`);
  agent.flags = ["--allow-mount", `${agent.dir}/folder`];
  await agent.run();
  await agent.load(busyboxImage(), IMAGE);
  const secret = await agent.cli(["secret", "set", "word"], { stdin: "confidential" });
  assert.equal(secret.code, 0, secret.err);
  const before = await agent.inventory();
  const first = await agent.spawn(...WEB);

  for (const { suite, binDir } of versions) {
    for (const runtime of ["runc", "crun"]) {
      await t.step(`${runtime} of Debian ${suite} runs a workload with all its settings`, async () => {
        await install(runtime, `${binDir}/${runtime}`);
        await runsWorkload(agent, runtime);
        assert.equal(await agent.ok("exec", first, "echo", "of an earlier runc"), "of an earlier runc\n");
      });
    }
  }

  const [broken, held] = [`${agent.dir}/broken`, `${agent.dir}/held`];
  const readiness = async () => {
    const { status, text } = await agent.request({ port: HTTP_PORT, path: "/readyz" });
    return status === 0 ? "" : `${text}${status}`;
  };
  const reason = /runc cannot start a container \(out of order\); repair or reinstall/;

  await t.step("with a broken runc the agent is not ready and takes no workloads", async () => {
    const script = `#!/bin/sh
case " $* " in *" run "* | *" create "*)
  while [ -e ${held} ]; do sleep 0.1; done
  [ ! -e ${broken} ] || { echo "out of order" >&2; exit 1; }
esac
exec ${versions.at(-1)!.binDir}/runc "$@"
`;
    await Deno.writeTextFile(`${agent.dir}/runc`, script, { mode: 0o755 });
    await Deno.writeTextFile(broken, "");
    await install("runc", `${agent.dir}/runc`);
    await until("the agent notices it", async () => reason.test(await readiness()));
    assert.match(await readiness(), /^not ready: .*\n503$/);
    assert.match(await agent.ok("node", "info"), new RegExp(`^NOT READY +${reason.source}`, "m"));
    for (const flags of [[], ["--dry-run"]]) {
      const { code, err } = await agent.cli(["spawn", ...WEB, ...flags]);
      assert.equal(code, 1);
      assert.match(err, reason);
    }
    await serves(agent, first);
  });

  await t.step(
    "an agent that starts serves while it waits for a slow runc, and notices a repair",
    async () => {
      await agent.end("SIGTERM");
      await Deno.writeTextFile(held, "");
      const check = async () => {
        await serves(agent, first);
        await until("the API answers", async () => await readiness() !== "");
        assert.equal(
          await readiness(),
          "not ready: the agent is still testing whether this node can start containers\n503",
        );
        assert.doesNotMatch(await agent.ok("node", "info"), /NOT READY/);
        await Deno.remove(held);
        await until("the check fails", async () => reason.test(await readiness()));
        await Deno.remove(broken);
      };
      await Promise.all([agent.run(), check()]);
    },
  );

  await t.step("a failed start reveals a runc that broke without being replaced", async () => {
    await Deno.writeTextFile(broken, "");
    assert.equal((await agent.cli(["spawn", ...WEB])).code, 1);
    assert.match(await readiness(), reason);
    await Deno.remove(broken);
    await until("the agent is ready again", () => agent.isReady());
    await agent.ok("stop", await agent.spawn(...WEB), first);
    assert.deepEqual(await agent.inventory(), before);
  });
});

/** Takes a workload through its start, exec, restart and stop. */
async function runsWorkload(agent: LiveAgent, runtime: string): Promise<void> {
  const id = await agent.spawn(
    ...[...WEB, "--runtime", runtime, "--cpu", "0.5", "--pids-limit", "99", "--ulimit", "nofile=777"],
    ...["--init", "--read-only", "--cap-add", "NET_ADMIN", "--sysctl", "net.core.somaxconn=555"],
    ...["--volume", "data:/data", "--mount", "type=tmpfs,target=/scratch", "--secret", "word"],
    ...["--mount", `type=bind,source=${agent.dir}/folder,target=/folder`],
  );
  const shell = (script: string) => agent.ok("exec", id, "sh", "-ec", script);
  await serves(agent, id);
  assert.match(await shell("cat /proc/1/uid_map /proc/1/gid_map"), /^( +0 +[1-9]\d{5,} +65536\n){2}$/);
  assert.equal(
    await shell(`${LIMITS}; ulimit -n; cat /proc/sys/net/core/somaxconn`),
    `${64 << 20}\n99\n777\n555\n`,
  );
  assert.match(await shell("cat /proc/1/status"), /^NoNewPrivs:\t1\nSeccomp:\t2$/m);
  await shell("cp /run/secrets/word /data/copy; touch /scratch/file; ! touch /file");
  await agent.ok("restart", id);
  await serves(agent, id);
  assert.equal(await shell("stat -c %u:%g /data/copy; cat /data/copy"), "0:0\nconfidential");
  await shell("touch /folder/file; chmod 755 /folder/file; ! chmod 4755 /folder/file");
  assert.match(await agent.ok("exec", "-t", id, "tty"), /\/dev\/pts\/0/);
  await agent.ok("stop", id);
  await agent.ok("volume", "remove", "data");
}

function serves(agent: LiveAgent, id: string): Promise<boolean> {
  return until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
}
