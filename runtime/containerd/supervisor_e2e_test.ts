import assert from "node:assert/strict";
import { startContainerd, sweepContainerd } from "../../tests/support/containerd.ts";
import { RuntimeError } from "../lib/errors.ts";
import { silentLog } from "../lib/log.ts";
import { anyJson, RUNTIME_SPEC_TYPE_URL } from "./any.ts";
import { ContainerdClient } from "./client.ts";
import { eraseDatabase } from "./erasure.ts";
import { waitUntilReady } from "./retries.ts";
import { ContainerdSupervisor, type ContainerdSupervisorOptions, EXTERNAL_FILE, isSupported } from "./mod.ts";

/**
 * Creates directories and supervisors for a private containerd; disposal ends containerd and deletes the
 * directories.
 */
async function place() {
  const dir = await Deno.makeTempDir({ prefix: "hc-sup-" });
  const socket = `${dir}/data/containerd.sock`;
  return {
    dir,
    socket,
    supervisor: (options: Partial<ContainerdSupervisorOptions> = {}) =>
      new ContainerdSupervisor({
        socket,
        namespace: "test",
        dataDir: `${dir}/data`,
        stateDir: `${dir}/state`,
        log: silentLog,
        ...options,
      }),
    pid: async () => Number(await Deno.readTextFile(`${dir}/data/containerd/containerd.pid`)),
    async [Symbol.asyncDispose]() {
      await sweepContainerd({ dir, socket, namespaces: [] });
    },
  };
}

async function reach(socket: string): Promise<string> {
  await using client = new ContainerdClient({ socket, namespace: "test" });
  return await waitUntilReady(client, { timeoutMs: 30_000 });
}

const isAlive = async (pid: number) =>
  await Deno.readTextFile(`/proc/${pid}/stat`).then((stat) => !/\) Z /.test(stat), () => false);

Deno.test("the supervisor uses an existing containerd", async () => {
  await using containerd = await startContainerd();
  await using there = await place();
  await using supervisor = there.supervisor({ socket: containerd.socket });
  const info = await supervisor.start();
  assert.equal(info.socket, containerd.socket);
  assert.equal(info.isPrivate, false);
  assert.equal(info.snapshotter, "overlayfs");
  assert.match(info.version, /^v?\d/);
  await supervisor[Symbol.asyncDispose]();
  await containerd.client().version.version({});
  await assert.rejects(Deno.stat(`${there.dir}/data/containerd`), Deno.errors.NotFound);
});

Deno.test("only a private database without foreign records is erased", async () => {
  await using there = await place();
  const { dir, socket } = there;
  const options = {
    socket,
    namespace: "test",
    dataDir: `${dir}/data`,
    stateDir: `${dir}/state`,
    log: silentLog,
  };
  const database = `${dir}/data/containerd/root/io.containerd.metadata.v1.bolt/meta.db`;
  const hasMarker = async () => (await Deno.readTextFile(database)).includes("SECRET=marker");
  const change = async (work: (client: ContainerdClient) => Promise<unknown>) => {
    await using supervisor = there.supervisor();
    await supervisor.start();
    await using client = new ContainerdClient(options);
    await work(client);
  };
  const spec = anyJson(RUNTIME_SPEC_TYPE_URL, { process: { env: ["SECRET=marker"] } });
  await change((client) =>
    client.containers.create({ container: { id: "web", runtime: { name: "any" }, spec } })
  );
  assert.match(await eraseDatabase(options) ?? "", /container "web"/);
  await change(async (client) => {
    // The deleted container's marker lasts only until containerd reuses its page, so this record has one too.
    await client.namespaces.create({ namespace: { name: "other", labels: { note: "SECRET=marker" } } });
    await client.containers.delete({ id: "web" });
  });
  assert.match(await eraseDatabase(options) ?? "", /namespace "other"/);
  assert.ok(await hasMarker());
  await change((client) => client.namespaces.delete({ name: "other" }));
  {
    await using external = await startContainerd();
    assert.match(await eraseDatabase({ ...options, socket: external.socket }) ?? "", /does not run/);
    await external.client().version.version({});
    await Deno.remove(`${dir}/data/${EXTERNAL_FILE}`);
  }
  assert.equal(await eraseDatabase(options), undefined);
  await assert.rejects(hasMarker(), Deno.errors.NotFound);
  assert.equal(await eraseDatabase(options), undefined);
});

Deno.test("no private containerd replaces an existing one that is down for a moment", async () => {
  await using there = await place();
  const containerd = await startContainerd();
  {
    await using _supervisor = there.supervisor({ socket: containerd.socket });
    await _supervisor.start();
  }
  await containerd[Symbol.asyncDispose]();
  await using next = there.supervisor({ socket: containerd.socket, startTimeoutMs: 100 });
  await assert.rejects(next.start(), /Cannot reach containerd at ".*": no response within 100 ms/);
  await assert.rejects(Deno.stat(`${there.dir}/data/containerd`), Deno.errors.NotFound);
});

Deno.test("the supervisor starts and stops a private containerd", async () => {
  await using there = await place();
  const supervisor = there.supervisor({ socket: `${there.dir}/elsewhere.sock` });
  const info = await supervisor.start();
  assert.deepEqual([info.isPrivate, info.socket], [true, there.socket]);
  await reach(info.socket);
  const pid = await there.pid();
  await supervisor[Symbol.asyncDispose]();
  assert.equal(await isAlive(pid), false);
});

Deno.test("the supervisor restarts a killed private containerd", async () => {
  await using there = await place();
  await using supervisor = there.supervisor();
  const { socket } = await supervisor.start();
  const first = await there.pid();
  Deno.kill(first, "SIGKILL");
  while (supervisor.restarts === 0) await reach(socket).catch(() => {});
  await reach(socket);
  assert.notEqual(await there.pid(), first);
});

Deno.test("a new supervisor takes over an earlier one's private containerd", async () => {
  await using there = await place();
  const first = there.supervisor();
  await first.start();
  const pid = await there.pid();
  // The first supervisor is not disposed before the second one starts, as after a crash of the agent.
  await using second = there.supervisor();
  const info = await second.start();
  assert.equal(info.isPrivate, true);
  assert.equal(await there.pid(), pid);
  await second[Symbol.asyncDispose]();
  assert.equal(await isAlive(pid), false);
  await first[Symbol.asyncDispose]();
});

Deno.test("a private containerd without a pid file is taken over", async () => {
  await using there = await place();
  const first = there.supervisor();
  await first.start();
  const pid = await there.pid();
  await Deno.remove(`${there.dir}/data/containerd/containerd.pid`);
  await using second = there.supervisor();
  assert.equal((await second.start()).isPrivate, true);
  assert.equal(await there.pid(), pid);
  await second[Symbol.asyncDispose]();
  assert.equal(await isAlive(pid), false);
  await first[Symbol.asyncDispose]();
});

Deno.test("a missing containerd program is an error with a remedy", async () => {
  await using there = await place();
  await using supervisor = there.supervisor({ binary: "containerd-that-is-not-there" });
  await assert.rejects(supervisor.start(), (error) => {
    assert.ok(error instanceof RuntimeError && error.code === "precondition");
    assert.match(error.message, /^Cannot start containerd: there is no program .*install containerd/);
    return true;
  });
});

Deno.test("a failed start of containerd reports the end of its log", async () => {
  await using there = await place();
  await Deno.mkdir(`${there.dir}/data/containerd`, { recursive: true });
  await Deno.writeTextFile(`${there.dir}/data/containerd/root`, "a file where a directory must be");
  await using supervisor = there.supervisor();
  await assert.rejects(supervisor.start(), (error) => {
    assert.ok(error instanceof RuntimeError && error.code === "failed");
    assert.match(error.message, /^Cannot start containerd: it ended; .*not a directory/s);
    return true;
  });
});

Deno.test("an unusable data directory is named in the error", async () => {
  await using there = await place();
  await Deno.writeTextFile(`${there.dir}/data`, "a file");
  await using blocked = there.supervisor();
  await assert.rejects(blocked.start(), /Cannot start containerd in ".*\/data\/containerd": /);
  const deep = `${there.dir}/${"d".repeat(100)}`;
  await using long = there.supervisor({ dataDir: deep, socket: `${deep}/containerd.sock` });
  await assert.rejects(long.start(), /may have 101 bytes and has \d+; choose a shorter data dir/);
});

Deno.test("releases before 1.6 are not supported", () => {
  const versions = ["1.4.13~ds1", "1.5.9", "1.6.20~ds1", "v1.7.24", "2.0.5", "v2.1.4+unknown", "devel"];
  assert.deepEqual(versions.map(isSupported), [false, false, true, true, true, true, true]);
});
