/**
 * Tests of microVMs that sleep with their memory, on Debian 13's QEMU. `make test-long NAME=microvms` runs them.
 *
 * @module
 */
import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { MAX_WATCHED_FILES } from "../../../runtime/vm/suspension.ts";
import { debianLayer } from "../../support/debian_layer.ts";
import { laterQemuDir, vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { until } from "../../support/until.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { findOn, listOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";

const SLEEPS = Number(Deno.env.get("HYPERCORE_SLEEPS") ?? 50);
const [IMAGE, WEB] = ["test/redis:1", "test/web:1"];
/** Redis saves only at its stop, and only once the test has allowed that. */
const REDIS = ["redis-server", "--protected-mode", "no", "--save", "", "--dir", "/data"];

const COMPOSE = `name: app
services:
  web:
    image: ${WEB}
    runtime: vm
    mem_limit: 32m
    expose: ["8080"]
    volumes: ["data:/data"]
    x-hypercore: { sleep_after: 2s }
volumes:
  data: {}
`;

/** Returns a path on the node for the volume of a virtual machine that has this file. */
async function volumeOf(agent: LiveAgent, id: string, file: string): Promise<string> {
  const mounts = `/proc/${JSON.parse(await agent.ok("inspect", "--json", id)).pid}/root/share/mounts`;
  return readdirSync(mounts).map((name) => `${mounts}/${name}`).find((dir) => existsSync(`${dir}/${file}`))!;
}

Deno.test("a microVM sleeps with its memory", async (t) => {
  // A copy of its own, because a step changes it.
  await using stack = new AsyncDisposableStack();
  const own = stack.adopt(
    await makeStateDir("hc-virtiofsd-"),
    (dir) => Deno.remove(dir, { recursive: true }),
  );
  const later = await laterQemuDir();
  await Deno.copyFile(`${later}/virtiofsd`, `${own}/virtiofsd`);
  const flags = ["--profile", "lan", ...await vmFlags()];
  await using cluster = await LiveCluster.start(2, { flags, qemuDirOf: () => `${own}:${later}` });
  const [n1, n2] = cluster.agents;
  const layer = await debianLayer({ programs: ["/usr/bin/redis-server"] });
  const config = { Env: ["PATH=/usr/bin:/bin"] };
  await n1.load(busyboxImage({ compression: "none", layers: [layer], config }), IMAGE);
  assert.equal((await n1.cli(["secret", "set", "word"], { stdin: "hush" })).code, 0);
  const id = await n1.spawn(
    IMAGE,
    ...["--runtime", "vm", "--mem", "64", "--cpu", "1", "--node", "n1", "--publish", "6379:6379"],
    ...["--volume", "data:/data", "--backup", "every=1h", "--secret", "word", "--stop-timeout", "60s"],
    ...["--health-cmd", "test -d /data", "--health-interval", "2s", "--health-timeout", "60s"],
    ...["--sleep-after", "2s", "--", ...REDIS],
  );
  let node = n1;
  const file = () => `${node.dataDir}/vm-memory/${id}/memory.age`;
  const redis = async (command: string, address = `${TestLan.address(0)}/6379`) => {
    const script = `exec 3<>/dev/tcp/${address} && printf '%s\\r\\nQUIT\\r\\n' "$0" >&3 && cat <&3`;
    const { stdout } = await n2.host.run("bash", "-c", script, command);
    return stdout.split("\r\n").at(-3);
  };
  const sleeps = () =>
    cluster.until("it is suspended", async () => {
      const { status, lastSleep = "" } = (await findOn(node, id))!;
      assert.doesNotMatch(lastSleep, /^stopped/);
      return status === "sleeping" && lastSleep === "suspended with its memory";
    });
  const read = (path: string) => n2.ok("exec", id, "busybox", "cat", path);
  const events = n2.spawnCli(["events"], { stdout: "piped" });
  let heard = "";
  const hearing = events.stdout.pipeThrough(new TextDecoderStream())
    .pipeTo(new WritableStream({ write: (text) => void (heard += text) }));
  await using _events = { [Symbol.asyncDispose]: () => (events.kill(), events.status.then(() => hearing)) };
  const bootsBecause = async (reason: string) => {
    heard = "";
    assert.equal(await redis("EXISTS count"), ":0");
    await until(() => heard, () => heard.includes(`lost its memory, because ${reason}`));
    assert.equal(await read("/data/note"), "kept");
    await redis("INCR count");
  };

  await step(t, `Redis keeps its keys through ${SLEEPS} sleeps and restarts of the agent`, async () => {
    for (let count = 1; count <= SLEEPS; count++) {
      await sleeps();
      if (count === 2 || count === 3) {
        await n1.end(count === 2 ? "SIGKILL" : "SIGTERM");
        await n1.run();
        await cluster.isWhole();
        await until("it is known to sleep", async () => (await findOn(n2, id))?.status === "sleeping");
      }
      assert.equal(await redis("INCR count"), `:${count}`);
    }
    await sleeps();
    assert.match(await n2.ok("inspect", id), /^sleep +(suspended|resumed) with its memory$/m);
    const { generation, restarts } = (await findOn(n1, id))!;
    assert.deepEqual([generation, restarts], [1, 0]);
  });

  await step(t, "commands work while it sleeps, and keep its memory", async () => {
    await Deno.writeTextFile(`${n2.dir}/note`, "kept");
    await n2.ok("cp", `${n2.dir}/note`, `${id}:/data/note`);
    await sleeps();
    await n2.ok("cp", `${id}:/data/note`, `${n2.dir}/copy`);
    assert.equal(await Deno.readTextFile(`${n2.dir}/copy`), "kept");
    await sleeps();
    await n2.ok("kill", "--signal", "HUP", id);
    await sleeps();
    assert.match(await n2.ok("logs", id), /Ready to accept connections/);
    for (const args of [["stats", "--no-stream"], ["start", id], ["volume", "backup", "data"]]) {
      await n2.ok(...args);
    }
    assert.match(await n2.ok("proof", "verify", id), /vm\/qemu/);
    assert.ok(existsSync(file()));
    assert.equal(await read("/run/secrets/word"), "hush");
    assert.equal(await redis("GET count"), `${SLEEPS}`);
    // The shells of earlier health checks have ended.
    const processes = await n2.ok("exec", id, "busybox", "ps");
    assert.ok(processes.split("\n").length < 10, processes);
    // Redis reaps no orphans, so a check that a sleep has killed would remain as its child.
    assert.doesNotMatch(await n2.ok("exec", id, "busybox", "ps", "-o", "ppid,stat"), /^ *1 Z/m);
  });

  await step(t, "attach and port-forward wake it", async () => {
    await using commands = new AsyncDisposableStack();
    const begin = (...args: string[]) =>
      commands.adopt(n2.spawnCli(args, { stdout: "null", stderr: "null" }), async (child) => {
        child.kill();
        await child.status;
      });
    await sleeps();
    begin("port-forward", id, "16379:6379");
    const listening = () => n2.host.run("ss", "-Hltn", "sport = 16379");
    await until("it listens", async () => (await listening()).stdout !== "");
    assert.equal(await redis("GET count", "127.0.0.1/16379"), `${SLEEPS}`);
    await sleeps();
    begin("attach", id, "--no-stdin", "--no-sig-proxy");
    await cluster.until("it is awake", async () => (await findOn(n2, id))?.status === "running");
    assert.equal(await redis("GET count"), `${SLEEPS}`);
  });

  await step(t, "a damaged file leads to a boot and an event, and the volume keeps its data", async () => {
    await sleeps();
    using damaged = await Deno.open(file(), { write: true });
    await damaged.seek(1 << 20, Deno.SeekMode.Start);
    await damaged.write(new Uint8Array(16));
    await bootsBecause("the file with its memory is damaged");
  });

  await step(t, "it boots after a program of the node has written to its volume", async () => {
    await sleeps();
    await Deno.writeTextFile(`${await volumeOf(n1, id, "note")}/other`, "");
    await bootsBecause("a volume or another mounted file has changed");
  });

  await step(t, "it boots after a change of virtiofsd's file", async () => {
    await sleeps();
    // Changes only the time of its inode.
    await Deno.chmod(`${own}/virtiofsd`, 0o755);
    await bootsBecause("QEMU or virtiofsd has changed");
  });

  await step(t, "a power cut leaves no file, and it boots at the next request", async () => {
    await sleeps();
    await n1.killMachine();
    await n1.loseState();
    await n1.run();
    await cluster.isWhole();
    await until("it sleeps", async () => {
      const workload = await findOn(n2, id);
      return workload?.status === "sleeping" && workload.lastSleep?.includes("at a reboot");
    });
    assert.ok(!existsSync(file()));
    await bootsBecause("its virtual machine has exited");
  });

  await step(
    t,
    "it saves its data before a restart or move; no file remains",
    async () => {
      for (const [count, args] of [[2, ["restart", id]], [3, ["move", id, "--to", "n2"]]] as const) {
        await redis('CONFIG SET save "3600 1000"');
        assert.equal(await redis("INCR count"), `:${count}`);
        await sleeps();
        await n2.ok(...args);
        assert.equal(await read("/data/note"), "kept");
        // As for a container, the port is closed until the first health check has passed.
        await cluster.until("it is ready", async () => {
          const workload = await findOn(n1, id);
          return workload?.health === "healthy" || workload?.status === "sleeping";
        });
        assert.equal(await redis("GET count"), `${count}`);
      }
      node = n2;
      await sleeps();
      await n1.ok("kill", id);
      assert.ok(!existsSync(file()));
      await n1.ok("stop", id);
      for (const { dataDir } of cluster.agents) assert.deepEqual(readdirSync(`${dataDir}/vm-memory`), []);
    },
  );
});

Deno.test("a service in a microVM sleeps with a mirrored volume", async (t) => {
  const qemuDir = await laterQemuDir();
  const flags = ["--profile", "lan", ...await vmFlags()];
  await using cluster = await LiveCluster.start(3, { flags, qemuDirOf: () => qemuDir });
  const [n1] = cluster.agents;
  await n1.load(busyboxImage(), WEB);
  const app = (script: string) => n1.ok("exec", "app/web", "sh", "-c", script);
  const appSleeps = (pattern: RegExp) =>
    cluster.until(`the service is ${pattern}`, async () => {
      const [{ status, lastSleep = "" }] = await listOn(n1);
      return status === "sleeping" && pattern.test(lastSleep);
    });

  await step(t, "a mirrored volume grows while it sleeps, and a restore empties its memory", async () => {
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
    await n1.ok(
      "deploy",
      "--file",
      `${n1.dir}/compose.yaml`,
      "--copies",
      "2",
      "--backup",
      "every=1h",
      "--yes",
    );
    await app("printf 1 >/data/file; printf a >/dev/shm/file");
    await appSleeps(/^suspended/);
    await n1.ok("backup", "app");
    await n1.ok("volume", "set", "app_data", "--size", "3g");
    assert.equal(await app("printf 2 >>/data/file; busybox cat /data/file /dev/shm/file"), "12a");
    await appSleeps(/^suspended/);
    await n1.ok("backup", "restore", "app");
    assert.equal(await app("busybox cat /data/file; busybox ls /dev/shm"), "1");
  });

  await step(t, "it is not suspended with too many files in its volumes", async () => {
    await appSleeps(/^suspended/);
    const [{ id, node }] = await listOn(n1);
    const dir = await volumeOf(cluster.agents.find(({ name }) => name === node)!, id, "file");
    for (let i = 0; i < MAX_WATCHED_FILES; i++) Deno.writeFileSync(`${dir}/${i}`, new Uint8Array());
    await app("true");
    await appSleeps(/^stopped without its memory, because its volumes have more than 100000 files/);
  });
});
