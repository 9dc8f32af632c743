import assert from "node:assert/strict";
import { basename, dirname } from "node:path";
import type { LiveAgent } from "../e2e/support/live_agent.ts";
import type { DelayRelay } from "../support/delay_relay.ts";
import { type PathName, storageDaemonDir } from "../support/storage_daemon.ts";
import { type Machine, VM_SCRIPT } from "./machine.ts";

/** Shell pattern for the mount point of the machine's only mirrored volume. */
const MOUNT = "/run/hypercore/mirrors/*/root";

/** For each path: the round trips of a commit, and the loop device's `nr_requests` and `max_sectors_kb`. */
const EXPECTED = {
  "two-trip": { commitTrips: 2, requests: 4, requestKib: 1_024 },
  "one-trip": { commitTrips: 1, requests: 16, requestKib: 256 },
};
const MAX_LARGE_WRITE_TRIPS = 3;

/**
 * Perl, which every Debian has: for each number that it reads, it overwrites that many bytes of a file, calls fdatasync(2) by its number
 * on x86-64, and prints a dot. Starting a process for each write would take so long that heartbeats would be counted too.
 */
const WRITER = `$| = 1; open(my $file, ">", "$ARGV[0]/commits") or die $!;
while (my $bytes = <STDIN>) {
  sysseek($file, 0, 0) && syswrite($file, "x" x $bytes) == $bytes && syscall(75, fileno($file)) == 0 or die $!;
  print ".";
}`;

/** Returns the data path that the QEMU of the machine's Debian allows. */
export function pathOf({ suite }: Machine): PathName {
  return suite === "bookworm" ? "two-trip" : "one-trip";
}

/** Gives a Debian 13 the storage daemon of Debian 12, with the libraries that it lacks, so that later mounts take the two-trip path. */
export async function installSlowPathDaemon(machine: Machine): Promise<void> {
  const program = `${await storageDaemonDir("two-trip")}/qemu-storage-daemon`;
  const libraries = (await machine.onHost("ldd", [program])).match(/\/\S+\/lib(fuse3|aio)\.so\S+/g)!;
  for (const file of [...libraries, program]) {
    const path = await Deno.realPath(file);
    await machine.put([basename(path)], {
      from: dirname(path),
      to: `/usr/local/${file === program ? "bin" : "lib"}`,
    });
  }
  await machine.run("ldconfig");
}

/** Asserts that `via` reports that path for the machine's volume, and that the kernel has accepted the settings of the loop device. */
export async function assertPath(machine: Machine, via: LiveAgent): Promise<void> {
  const path = pathOf(machine), { requests, requestKib } = EXPECTED[path];
  const reported = await machine.until(
    "a path is reported",
    async () => /has the [\w-]+ path.*/.exec(await via.ok("volume", "list")),
  );
  assert.match(reported[0], new RegExp(`has the ${path} path(, with slower mirrored writes)?: .*QEMU`));
  const settings = await machine.run(`cd /sys/dev/block/$(mountpoint --fs-devno ${MOUNT})
    cat loop/dio queue/nr_requests queue/max_sectors_kb; grep -o '\\[.*\\]' queue/scheduler`);
  assert.deepEqual(settings.split("\n"), [1, requests, requestKib, "[none]"].map(String));
}

/** Counts, prints and asserts the serial round trips of synced writes to the machine's volume, whose mirror is behind `relay`. */
export async function assertRoundTrips(machine: Machine, relay: DelayRelay): Promise<void> {
  const { commitTrips } = EXPECTED[pathOf(machine)], kernel = await machine.run("uname -r");
  const writer = machine.spawn(VM_SCRIPT, ["run", `perl -e '${WRITER}' ${MOUNT}/data`], {
    env: machine.env,
    stdin: "piped",
    stdout: "piped",
  });
  const [input, output] = [writer.stdin.getWriter(), writer.stdout.getReader()];
  const count = (bytes: number, expected: number) => {
    const write = async () => {
      await input.write(new TextEncoder().encode(`${bytes}\n`));
      assert.ok(!(await output.read()).done, "the writer has ended");
    };
    return relay.countRoundTrips(write, { expected, prepare: write });
  };
  try {
    const [commit, large] = [
      await count(8 << 10, commitTrips),
      await count(256 << 10, MAX_LARGE_WRITE_TRIPS),
    ];
    console.log(`round trips on Linux ${kernel}: ${commit} for a commit, ${large} for 256 KiB`);
    assert.equal(commit, commitTrips);
    assert.ok(large <= MAX_LARGE_WRITE_TRIPS);
  } finally {
    await input.close();
    await output.cancel();
    await writer.status;
  }
}
