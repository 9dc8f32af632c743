import assert from "node:assert/strict";
import { busyboxImage } from "../../support/images.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import { LiveAgent, type Outcome } from "../../e2e/support/live_agent.ts";
import { assertRefused } from "../../e2e/cli/refusal.ts";
import { until } from "../../support/until.ts";
import { IMAGE, sharedAgent } from "../../e2e/support/shared_agent.ts";

Deno.test("invalid input gets one line and an exit code, and changes nothing", async () => {
  const agent = await sharedAgent();
  const taken = agent.host.spawn("/bin/busybox", ["httpd", "-f", "-p", "6777"], {
    stdin: "null",
    stdout: "null",
    stderr: "null",
  });
  await until(
    "the port is taken",
    async () => (await agent.host.run("ss", "-Hltn", "sport = 6777")).stdout !== "",
  );
  const before = await agent.inventory();
  const spawn = (...flags: string[]) => ["spawn", "--image-ref", IMAGE, "--mem", "64", ...flags];
  const table: [string[], number, RegExp][] = [
    [["spawn", "--image-ref", "Not An Image"], 2, /"Not An Image"/],
    [["spawn", "--image-ref", "web/UPPER"], 1, /"web\/UPPER"/],
    [["spawn", "--image-ref", "web:"], 1, /"web:"/],
    [["spawn", "--image-ref", `web@sha256:00`], 1, /web@sha256:00/],
    [["spawn"], 2, /which image/],
    [spawn("--ports", "0:80"), 2, /ports/],
    [spawn("--ports", "65536:80"), 2, /65536/],
    [spawn("--ports", "80:70000"), 2, /70000/],
    [spawn("--ports", "80:"), 2, /80:/],
    [spawn("--ports", "6777:80"), 1, /port "?6777/],
    [spawn("--ports", "8000:80"), 1, /8000.*agent itself/],
    [spawn("--ports", "81:80,81:90"), 2, /81.*twice/],
    [spawn("--ports", "81:80", "--ports", "81:90"), 2, /81.*twice/],
    [spawn("--cpu", "0"), 2, /--cpu/],
    [spawn("--cpu", "-1"), 2, /--cpu/],
    [spawn("--cpu", "1e9"), 2, /--cpu/],
    [spawn("--cpu", "4000"), 1, /4000 vCPUs are requested/],
    [spawn("--mem", "0"), 2, /--mem/],
    [spawn("--mem", "1"), 1, /memory/],
    [spawn("--mem", "999999999999"), 2, /--mem/],
    [spawn("--mem", "8t"), 1, /8388608 MiB of memory are requested/],
    [spawn("--env", "NO NAME"), 2, /--env/],
    [spawn("--env", "=x"), 2, /--env/],
    [spawn("--env", "A=1", "--env", "A=2"), 1, /"A".*twice/],
    [spawn("--name", "../up"), 2, /--name/],
    [spawn("--node", "elsewhere"), 1, /elsewhere/],
    [spawn("--pids-limit", "0"), 2, /--pids-limit/],
    [spawn("--nonsense"), 2, /--nonsense/],
    [spawn("--", "/absent/program"), 1, /\/absent\/program/],
    [["stop", "0123456789ab"], 1, /0123456789ab/],
    [["stop", "../../etc/shadow"], 2, /etc\/shadow/],
    [["logs", "../../etc/shadow"], 2, /etc\/shadow/],
    [["logs", "0123456789ab"], 1, /0123456789ab/],
    [["inspect", "0123456789ab"], 1, /0123456789ab/],
    [["inspect", "../../etc/shadow"], 2, /etc\/shadow/],
    [["attach", "0123456789ab"], 125, /0123456789ab/],
    [["stop"], 2, /id/],
    [["list", "--api", "127.0.0.1:1"], 1, /no agent answers at 127\.0\.0\.1:1/],
    [["list", "--token", "wrong-token-wrong-token"], 1, /valid token/],
    [["nonsense"], 2, /nonsense/],
  ];
  const failures: unknown[] = [];
  for (const [args, code, message] of table) {
    try {
      assertRefused(await agent.cli(args), { code, message });
    } catch (error) {
      failures.push(`${args.join(" ")}: ${error}`);
    }
  }
  assert.deepEqual(failures, []);
  assert.deepEqual(await agent.inventory(), before);
  taken.kill("SIGKILL");
  await taken.status;
});

Deno.test("missing containerd and an unwritable data directory are reported in one line", async () => {
  await using agent = await LiveAgent.prepare();
  const start = async (mount: string) => {
    // `mount` changes the programs or the data directory in a separate mount namespace, before the agent
    // starts.
    const child = agent.host.spawn("unshare", [
      ...["-m", "sh", "-c", `${mount} && exec "$@"`, "sh", ...invocation(agent.agentArgs).flat()],
      // This PATH excludes other containerd versions under test.
    ], { env: { PATH: "/usr/bin:/bin" }, stdin: "null", stdout: "piped", stderr: "piped" });
    const { code, stdout, stderr } = await child.output();
    return { code, out: new TextDecoder().decode(stdout), err: new TextDecoder().decode(stderr) };
  };
  const fails = (outcome: Outcome, message: RegExp) => {
    assert.equal(outcome.code, 1, outcome.err);
    assert.match(outcome.err.replaceAll("\\", ""), message);
    const errors = outcome.err.split("\n").filter((line) => / error /.test(line));
    assert.equal(errors.length, 1, outcome.err);
  };
  fails(
    await start("mount --bind /dev/null /usr/bin/containerd"),
    /there is no program "containerd" on the PATH/,
  );
  await Deno.mkdir(agent.dataDir, { recursive: true });
  fails(await start(`mount -t tmpfs -o ro none ${agent.dataDir}`), /Cannot .*"[^"]*data[^"]*".*[Rr]ead-only/);
  assert.deepEqual(await agent.host.guestNetns(), []);
});

Deno.test("a missing CNI plugin is reported by name and changes nothing", async () => {
  await using agent = await LiveAgent.prepare();
  // It disappears after the start, because an agent without it does not become ready.
  await Deno.symlink("/usr/lib/cni", `${agent.dir}/cni`);
  agent.flags = ["--cni-path", `${agent.dir}/cni`];
  await agent.run();
  await Deno.remove(`${agent.dir}/cni`);
  await agent.load(busyboxImage(), IMAGE);
  const before = await agent.inventory();
  const outcome = await agent.cli(["spawn", "--image-ref", IMAGE, "--mem", "64"]);
  assertRefused(outcome, { code: 1, message: /CNI plugin "host-local".*\/cni; install the package/ });
  assert.deepEqual(await agent.inventory(), before);
});

Deno.test("a full disk is reported, changes nothing, and is recovered from", async () => {
  await using agent = await LiveAgent.prepare();
  await Deno.mkdir(agent.dataDir, { recursive: true });
  await agent.host.run("mount", "-t", "tmpfs", "-o", "size=48m", "none", agent.dataDir);
  await agent.run();
  await agent.load(busyboxImage(), IMAGE);
  const id = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080");
  await until("the page comes", async () => (await agent.page(id)).startsWith("Hello"));
  const before = await agent.inventory();
  const filler = `${agent.dataDir}/filler`;
  await agent.host.runCommand({
    program: "dd",
    args: ["if=/dev/zero", `of=${filler}`, "bs=4k"],
    timeoutMs: 60_000,
  });
  const outcome = await agent.cli(["spawn", "--image-ref", IMAGE, "--mem", "64"]);
  assertRefused(outcome, { code: 1, message: /the node's disk is full; free space with/ });
  assert.match(await agent.page(id), /^Hello/, "what runs goes on");
  assert.equal((await agent.list()).length, 1);
  await Deno.remove(filler);
  let after = await agent.inventory();
  await until("nothing of the failed spawn is left", async () => {
    after = await agent.inventory();
    return JSON.stringify(after) === JSON.stringify(before);
  }).catch((error) => {
    assert.deepEqual(after, before, error.message);
  });
  const next = await agent.spawn("--image-ref", IMAGE, "--mem", "64");
  await agent.ok("stop", next);
  assert.deepEqual(await agent.inventory(), before);
});
