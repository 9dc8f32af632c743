/**
 * On machines with systemd, keeps jobs from seeing the empty directory beneath a managed directory during
 * boot and shutdown.
 */

import { readdir } from "node:fs/promises";
import { sleep } from "../lib/async.ts";
import { runCommand, signalProcess } from "../lib/command.ts";
import { cannot, reasonOf } from "../lib/errors.ts";
import { exists } from "../lib/files.ts";
import { isWithin } from "../lib/paths.ts";
import { mountsAt } from "../volumes/mount_table.ts";
import { blockManagedDirectories } from "./transitions.ts";
import { locationOf, ManagedDirectoryStore } from "./store.ts";

const COMMAND_TIMEOUT_MS = 60_000;
/** How long the boot waits for a file system that contains a managed directory, in seconds. */
const MOUNT_WAIT_SECONDS = 120;
/**
 * Time between SIGTERM and SIGKILL (the same as systemd's), and how often to check for remaining processes,
 * in milliseconds.
 */
const [GRACE_MS, POLL_MS] = [90_000, 200];
/** Services whose jobs keep running when the service stops. */
const JOB_RUNNERS = ["cron", "crond", "atd", "ssh", "sshd"].map((name) => `${name}.service`);
/**
 * The systemd units that start jobs, containers and logins. Some file systems are mounted late in the boot,
 * because they depend on the network or on other services. These units must wait until access to the managed
 * directories on such file systems is blocked. The rest of the boot cannot wait for that.
 */
const LATE_UNITS = [...JOB_RUNNERS, "docker.service", "remote-fs.target", "systemd-user-sessions.service"];
const AFTER_NETWORK = /^After=.*remote-fs-pre\.target/m;

/** A file system that systemd is about to mount. The boot does not wait for those with `nofail` or `_netdev`. */
interface DueMount {
  unit: string;
  path: string;
  needsNetwork: boolean;
}

/**
 * At boot, blocks access to all managed directories with placeholder mounts, so that no program sees them
 * empty before their volumes are mounted. For a file system that is not mounted yet, installs a systemd unit
 * that does the same once it is mounted. `again` is the content of that unit's `[Service]` section. Returns a
 * message for each problem.
 */
export async function blockAtBoot(dataDir: string, again: string): Promise<string[]> {
  const due = await dueMounts();
  const problems = await blockManagedDirectories(dataDir, { except: due.map(({ path }) => path) });
  const paths = [
    await output("realpath", ["--canonicalize-missing", dataDir]),
    ...(await new ManagedDirectoryStore(dataDir).list()).map(locationOf),
  ];
  for (const mount of due.filter(({ path }) => paths.some((each) => isWithin(each, path)))) {
    await runAfter(mount, again).catch((error) => problems.push(reasonOf(error)));
  }
  return problems;
}

/**
 * At shutdown, kills the processes that cron, atd and sshd have left running, if this node has managed
 * directories. systemd would kill them only after unmounting those directories, so they would briefly see the
 * directories as empty.
 */
export async function endLeftJobs(dataDir: string): Promise<void> {
  if ((await new ManagedDirectoryStore(dataDir).list()).length === 0) return;
  for (const pid of await leftJobs()) signalProcess(pid, "SIGTERM");
  const endMs = performance.now() + GRACE_MS;
  while (performance.now() < endMs && (await leftJobs()).length > 0) await sleep(POLL_MS);
  for (const pid of await leftJobs()) signalProcess(pid, "SIGKILL");
}

/**
 * Returns whether systemd treats the file system of a path as a network file system. systemd would consider a
 * managed directory on it a local file system, and break the resulting dependency cycle at shutdown by not
 * stopping some unit.
 */
export async function isOnNetwork(path: string): Promise<boolean> {
  if (!await exists("/run/systemd/system")) return false;
  return AFTER_NETWORK.test(await output("systemctl", ["show", "--property=After", mountsAt(path)[0].path]));
}

async function leftJobs(): Promise<number[]> {
  const pids: number[] = [];
  for (const pid of (await readdir("/proc")).filter((name) => /^\d+$/.test(name))) {
    const cgroups = await Deno.readTextFile(`/proc/${pid}/cgroup`).catch(() => ""); // the process has exited
    if (JOB_RUNNERS.some((unit) => cgroups.includes(`:/system.slice/${unit}\n`))) pids.push(Number(pid));
  }
  return pids;
}

async function dueMounts(): Promise<DueMount[]> {
  if (!await exists("/run/systemd/system")) return [];
  const shown = await output("systemctl", ["show", "--all", "--property=Id,Where,Job,After", "*.mount"]);
  return shown.split("\n\n").filter((unit) => /^Job=[1-9]/m.test(unit)).map((unit) => ({
    unit: /^Id=(.*)/m.exec(unit)![1],
    path: /^Where=(.*)/m.exec(unit)![1],
    needsNetwork: AFTER_NETWORK.test(unit),
  }));
}

async function runAfter({ unit, needsNetwork }: DueMount, service: string): Promise<void> {
  // Creates and starts a one-shot systemd service that runs before `units`. It is written as a unit file,
  // because systemd 257 rejects JobTimeoutSec from systemd-run.
  const runBefore = async (units: readonly string[]) => {
    const name = `hypercore-folders-${crypto.randomUUID()}.service`;
    const text = `[Unit]
DefaultDependencies=no
After=${unit}
Before=${units.join(" ")}
JobTimeoutSec=${MOUNT_WAIT_SECONDS}

[Service]
Type=oneshot
${service}
`;
    await Deno.writeTextFile(`/run/systemd/system/${name}`, text);
    await output("systemctl", ["start", "--no-block", name]);
  };
  if (needsNetwork) await runBefore(LATE_UNITS);
  // Order the unit before basic.target, so that the whole boot waits for the unit. systemd rejects this
  // ordering as a cycle if the mount itself waits for an ordinary service. In that case, make only the units
  // in `LATE_UNITS` wait.
  else await runBefore(["basic.target"]).catch(() => runBefore(LATE_UNITS));
}

async function output(program: string, args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await runCommand({ program, args, timeoutMs: COMMAND_TIMEOUT_MS });
  if (code !== 0) throw cannot(`run "${program}"`, "failed", stderr.trim());
  return stdout.trim();
}
