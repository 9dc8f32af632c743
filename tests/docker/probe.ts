import { busyboxImage, type TestImage } from "../support/images.ts";
import { until } from "../support/until.ts";

export const PROBE_SCRIPT = Deno.readTextFileSync(new URL("probe.sh", import.meta.url));

/** A running probe.sh. */
export interface Probe {
  service: string;
  /** On this machine. */
  pid: number;
}

/** Builds the image of all services. The versions differ in `/version`, `/seed` and `/declared`; `hasVolume` makes the last a volume. */
export function probeImage(version: number, { hasVolume = false } = {}): TestImage {
  const app = { uid: 1000, gid: 1000 }, content = `version ${version}`;
  return busyboxImage({
    layers: [{
      "bin/probe": { content: PROBE_SCRIPT, mode: 0o755 },
      "etc/group": { content: "root:x:0:\napp:x:1000:\nstaff:x:50:app\naudio:x:29:\n" },
      "version": { content },
      "seed": { dir: true, mode: 0o775, ...app },
      "seed/file": { content, mode: 0o664, ...app },
      "seed/sub": { dir: true, ...app },
      "seed/sub/link": { symlink: "../file", ...app },
      "empty": { dir: true, mode: 0o750, ...app },
      "declared": { dir: true },
      "declared/file": { content },
    }],
    config: {
      Entrypoint: ["/bin/probe"],
      Cmd: ["of", "the image"],
      Env: ["PATH=/bin", "OF_IMAGE=1"],
      ExposedPorts: {},
      ...hasVolume && { Volumes: { "/declared": {} } },
    },
  });
}

/** Returns the probes below a cgroup that have finished their start. It asks the kernel, so it does not depend on what an engine reports. */
export function findProbes(cgroup: string): Probe[] {
  return [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter((pid) =>
    pid > 1 && readOf(pid, "comm") === "probe\n" && readOf(pid, "cgroup")?.includes(`/${cgroup}/`) &&
    isReady(pid)
  ).map((pid) => ({ pid, service: readOf(pid, "root/dev/shm/name") ?? "" }));
}

/** Returns a new report of a probe; undefined if it ends before. */
export async function reportOf({ pid, service }: Probe): Promise<string | undefined> {
  const file = "root/dev/shm/report";
  unlessGone(() => Deno.removeSync(`/proc/${pid}/${file}`));
  await until(`${service} reports`, () => {
    const isWriting = readOf(pid, "root/dev/shm/draft") !== undefined;
    if (readOf(pid, file) !== undefined || !isReady(pid)) return true;
    // Repeated, because a shell misses a signal that arrives just before it waits.
    if (!isWriting) unlessGone(() => Deno.kill(pid, "SIGUSR1"));
    return false;
  });
  return readOf(pid, file);
}

/** Subshells of a probe have its name too, but not the pid that it wrote. */
function isReady(pid: number): boolean {
  const inside = /^NSpid:.*\b(\d+)$/m.exec(readOf(pid, "status") ?? "")?.[1];
  return inside !== undefined && inside === readOf(pid, "root/dev/shm/pid");
}

/** Returns a file below /proc/PID; undefined if it or the process does not exist. */
export function readOf(pid: number, file: string): string | undefined {
  return unlessGone(() => Deno.readTextFileSync(`/proc/${pid}/${file}`));
}

/** Returns undefined if the file or the process of an action does not exist. */
export function unlessGone<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch (error) {
    // /proc denies access to a process that ends during the call.
    if (error instanceof Deno.errors.NotFound || /No such process|Permission denied/.test(String(error))) {
      return undefined;
    }
    throw error;
  }
}
