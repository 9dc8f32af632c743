import { randomBytes } from "node:crypto";
import { AbortScope } from "../../lib/async.ts";
import { helperEnvironment, runCommand } from "../../lib/command.ts";
import { reasonOf } from "../../lib/errors.ts";
import { findProgram } from "../../lib/programs.ts";
import { type CopyContext, run } from "../context.ts";
import { Daemon, DAEMON_PROGRAM } from "../daemon.ts";
import { type Blocker, versionBlocker } from "./choice.ts";
import { createFuseFile, removeFuseFile, sideFile } from "./fuse_file.ts";

/**
 * Size of the write that tests whether QEMU handles parallel writes correctly, in bytes. FUSE splits the
 * write into parallel requests of at most 1 MiB.
 * See tools/upstream-bugs/qemu-fuse-parallel-writes.sh.
 */
const TEST_BYTES = 4 << 20;
/**
 * Write rate in the test of whether QEMU handles parallel writes correctly. It is throttled, so that some
 * requests are still pending when the next one arrives.
 */
const TEST_BYTES_PER_SECOND = 16 << 20;
const TIMEOUT_MS = 30_000;

/**
 * Returns the reason why this node's QEMU cannot be given parallel writes. Returns undefined if its version
 * is recent enough and it passes a test. The test runs once for each installed version.
 *
 * The volume copy in `context` must not be mounted. The test daemon borrows the directory of the copy's
 * front-end daemon, so that the usual clean-up also removes it after a crash.
 */
export async function checkDaemon(context: CopyContext, signal: AbortSignal): Promise<Blocker | undefined> {
  const { results, turn } = context.checkedDaemons;
  using scope = new AbortScope([signal], { timeoutMs: TIMEOUT_MS });
  try {
    const { program, key } = await installedDaemon(context);
    return await turn.run(async () => {
      if (results.has(key)) return results.get(key);
      const { stdout } = await runCommand({ program, args: ["--version"], timeoutMs: TIMEOUT_MS, signal });
      const blocker = versionBlocker(stdout) ?? await testParallelWrites(context, scope.signal);
      results.set(key, blocker);
      return blocker;
    }, scope.signal);
  } catch (error) {
    signal.throwIfAborted();
    return { reason: `its node's QEMU could not be tested for parallel writes: ${reasonOf(error)}` };
  }
}

/**
 * Returns the path of qemu-storage-daemon, and a key that changes when the program is upgraded. Throws if the
 * program is missing.
 */
export async function installedDaemon(
  { daemonProgram }: Pick<CopyContext, "daemonProgram">,
): Promise<{ program: string; key: string }> {
  const program = daemonProgram ?? findProgram(DAEMON_PROGRAM, helperEnvironment().PATH.split(":")) ??
    DAEMON_PROGRAM;
  const { ino, ctime } = await Deno.stat(program);
  return { program, key: `${ino} ${ctime?.getTime()}` };
}

async function testParallelWrites(context: CopyContext, signal: AbortSignal): Promise<Blocker | undefined> {
  const daemon = new Daemon(context, "front");
  const target = sideFile(context.dir);
  const data = randomBytes(TEST_BYTES);
  const [source, image] = [`${daemon.dir}/source`, `${daemon.dir}/sample`];
  try {
    await Deno.mkdir(daemon.dir, { recursive: true, mode: 0o700 });
    await Deno.writeFile(source, data);
    await Deno.writeFile(image, new Uint8Array());
    await Deno.truncate(image, TEST_BYTES);
    const file = { driver: "file", filename: image, cache: { "no-flush": true } };
    await daemon.start([
      ["object", {
        "qom-type": "throttle-group",
        id: "slow",
        limits: { "bps-write": TEST_BYTES_PER_SECOND },
      }],
      ["blockdev", { driver: "throttle", "node-name": "sample", "throttle-group": "slow", file }],
      await createFuseFile(target, { node: "sample" }),
    ], { signal });
    await run(["dd", `if=${source}`, `of=${target}`, `bs=${TEST_BYTES}`, "oflag=direct", "conv=notrunc"], {
      signal,
    });
    if (data.equals(await Deno.readFile(image))) return undefined;
    return { reason: "its node's QEMU has stored wrong data in a test of parallel writes; upgrade it" };
  } finally {
    await daemon.remove();
    await removeFuseFile(target);
  }
}
