import assert from "node:assert/strict";
import { LOCK_FILE, lockAgent, type LockedPaths, runningAgent } from "./agent_lock.ts";

const HOLDER = `
import { lockAgent } from "${new URL("./agent_lock.ts", import.meta.url)}";
await lockAgent(JSON.parse(Deno.args[0]));
console.log("locked");
setInterval(() => {}, 1e6);
`;

Deno.test("two agents share no data directory, state directory or containerd namespace", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const paths = (change: Partial<LockedPaths> = {}): LockedPaths => ({
      dataDir: `${dir}/data`,
      stateDir: `${dir}/state`,
      containerdSocket: `${dir}/containerd.sock`,
      containerdNamespace: "a",
      ...change,
    });
    const holder = await hold(paths());
    const other = { dataDir: `${dir}/data2`, stateDir: `${dir}/state2`, containerdNamespace: "b" };
    const running = new RegExp(`^Cannot use .*an agent is already running \\(pid ${holder.pid}\\)$`);
    for (const shared of ["dataDir", "stateDir", "containerdNamespace"] as const) {
      const tried = paths({ ...other, [shared]: paths()[shared] });
      await assert.rejects(() => lockAgent(tried), { message: running }, shared);
    }
    (await lockAgent(paths(other)))[Symbol.dispose]();
    assert.equal(runningAgent(`${dir}/state`), holder.pid);
    holder.kill("SIGKILL");
    await holder.status;
    // Another process has got the pid.
    await Deno.writeTextFile(`${dir}/state/${LOCK_FILE}`, "1\n");
    assert.equal(runningAgent(`${dir}/state`), undefined);
    using _lock = await lockAgent(paths());
    await assert.rejects(() => lockAgent(paths()), { message: new RegExp(`pid ${Deno.pid}`) });
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("an agent waits for the lock that a child of a killed agent still holds", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const killed = new Deno.Command("true").spawn();
  await killed.status;
  const file = `${dir}/${LOCK_FILE}`;
  await Deno.writeTextFile(file, `${killed.pid}\n`);
  using child = await Deno.open(file);
  await child.lock(true);
  const locking = lockAgent({
    dataDir: dir,
    stateDir: `${dir}/state`,
    containerdSocket: `${dir}/containerd.sock`,
    containerdNamespace: "a",
  });
  await child.unlock();
  using _lock = await locking;
  assert.equal(await Deno.readTextFile(file), `${Deno.pid}\n`);
});

/** Starts a process that holds the locks. */
async function hold(paths: LockedPaths): Promise<Deno.ChildProcess> {
  const child = new Deno.Command(Deno.execPath(), {
    args: ["eval", HOLDER, JSON.stringify(paths)],
    stdout: "piped",
  }).spawn();
  const reader = child.stdout.getReader();
  assert.match(new TextDecoder().decode((await reader.read()).value), /locked/);
  await reader.cancel();
  return child;
}

Deno.test("an agent refuses a directory in which it would delete the files of others", async () => {
  for (const directory of ["data/containers", "data/logs", "state/vms"]) {
    await using stack = new AsyncDisposableStack();
    const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
    const paths = {
      dataDir: `${dir}/data`,
      stateDir: `${dir}/state`,
      containerdSocket: `${dir}/socket`,
      containerdNamespace: "a",
    };
    const start = async () => (await lockAgent(paths))[Symbol.dispose]();
    await Deno.mkdir(`${dir}/${directory}/photos`, { recursive: true });
    for (const attempt of ["first", "second"]) {
      await assert.rejects(start, /has files that no agent has created/, attempt);
    }
    await Deno.rename(`${dir}/${directory}/photos`, `${dir}/${directory}/lost+found`);
    await start();
    await Deno.mkdir(`${dir}/${directory}/workload`);
    await start();
  }
});
