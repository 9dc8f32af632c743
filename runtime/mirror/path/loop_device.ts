/**
 * The loop devices of mirrored volumes. Their queues are kept short, so that commits do not wait behind bulk
 * writes. Queue settings persist after a device is detached, so each mount gets a dedicated device. See
 * docs/explanations/storage.md.
 *
 * @module
 */
import { createHash, randomInt } from "node:crypto";
import { existsSync } from "node:fs";
import { open, readdir } from "node:fs/promises";
import { allDone } from "../../lib/async.ts";
import { run } from "../context.ts";
import type { SystemCalls } from "../system_calls.ts";

/**
 * How a loop device passes requests to its backing file: through the page cache (`buffered`), or with direct
 * I/O, either one request at a time (`serial`) or several (`parallel`).
 */
export type LoopMode = "buffered" | "serial" | "parallel";

/**
 * sysfs settings that limit a loop device's request queue to 4 MiB. If the device sends one request at a time
 * (serial mode), each request takes a network round trip, so the queue has as few requests as the kernel
 * allows.
 */
const SERIAL_QUEUE = { nr_requests: 4, max_sectors_kb: 1_024 };
const PARALLEL_QUEUE = { nr_requests: 16, max_sectors_kb: 256 };
/** Size of a request in KiB when a loop device uses its long queue, which holds 16 MiB. */
const LONG_REQUEST_KB = 1_024;
/**
 * Range of the device numbers N of our loop devices, /dev/loopN. The range is high to avoid other programs,
 * which take the lowest free number. Numbers above it would be invalid if the loop module is loaded with
 * `max_part=63`.
 */
const [FIRST_NUMBER, END_NUMBER] = [8_192, 16_384];
/** Number of randomly chosen loop devices that a mount tries. */
const CANDIDATES = 4;
/**
 * ext4 options for every mount of a volume. `noinit_itable` keeps the kernel from zeroing the inode tables,
 * which would only make the sparse disk images take more space.
 */
const COMMON_OPTIONS = ["nosuid", "nodev", "noinit_itable", "errors=remount-ro"];

/**
 * Shell script that mounts the file $0 at $1, in the loop mode $2 and with the options $3. The remaining
 * arguments are candidate loop devices, of which losetup creates the first usable one. The kernel defers the
 * script's detach until the last unmount.
 *
 * `mount -o loop` is unsuitable: it would ask each loop device for its backing file, and so wait for any
 * other volume that hangs.
 */
const MOUNT_SCRIPT = /* sh */ `at=$1 mode=$2 options=$3 loop=; shift 3
for wanted; do
  [ -n "$loop" ] || [ "$mode" = buffered ] || loop=$(losetup --show --direct-io=on "$wanted" -- "$0" 2>/dev/null)
done
for wanted; do [ -n "$loop" ] || loop=$(losetup --show "$wanted" -- "$0"); done
[ -n "$loop" ] || exit
trap 'losetup --detach "$loop"' EXIT
mount -t ext4 -o "$options" -- "$loop" "$at"`;

/**
 * Mounts the ext4 file system in `file` on a dedicated loop device. If new devices do not appear in /dev,
 * uses one of the machine's ordinary loop devices instead. Falls back to buffered I/O if the kernel refuses
 * direct I/O. With `hasStableNumber`, the same path always gets the same device, if that device is free.
 * `options` are additional mount options. Throws `failed`.
 *
 * The call cannot be canceled, because that would leave the device attached. If it hangs, killing the QEMU
 * daemon that serves `file` ends it.
 */
export function mountOnLoop(
  file: string,
  { at, mode, options = [], hasStableNumber }: {
    at: string;
    mode: LoopMode;
    options?: readonly string[];
    hasStableNumber?: boolean;
  },
): Promise<void> {
  const own = Array.from({ length: CANDIDATES }, () => `/dev/loop${randomInt(FIRST_NUMBER, END_NUMBER)}`);
  if (hasStableNumber) {
    const hash = createHash("sha256").update(file).digest().readUInt32BE();
    own.unshift(`/dev/loop${FIRST_NUMBER + hash % (END_NUMBER - FIRST_NUMBER)}`);
  }
  const allOptions = [...COMMON_OPTIONS, ...firstFitOptions(), ...options].join(",");
  return run(["sh", "-c", MOUNT_SCRIPT, file, at, mode, allOptions, ...own, "--find"]);
}

/**
 * Shortens the request queue of a loop device such as `loop8192`. Waits for pending requests. Throws if sysfs
 * rejects a setting, or if the device is not one of our dedicated ones, because the setting would outlast the
 * mount.
 */
export async function shortenQueue(name: string, mode: LoopMode): Promise<void> {
  if (!isOwn(name)) throw new Error("new loop devices do not appear in /dev");
  const settings = {
    scheduler: "none",
    ...mode === "parallel" ? PARALLEL_QUEUE : SERIAL_QUEUE,
    // Disable writeback throttling, which would mistake the network's latency for congestion, and leave a
    // single write in flight.
    wbt_lat_usec: 0,
  };
  for (const [setting, value] of Object.entries(settings)) {
    const path = `/sys/block/${name}/queue/${setting}`;
    // Skip a scheduler that is already selected, because every write to a setting freezes the queue, which is
    // slow.
    if (!existsSync(path) || (await Deno.readTextFile(path)).includes(`[${value}]`)) continue;
    await Deno.writeTextFile(path, String(value));
  }
}

/**
 * Switches a loop device that sends requests in parallel between a long request queue, for throughput, and a
 * short one, for low commit latency. Runs in a child process, because the change waits for pending requests.
 * Throws `failed`.
 */
export async function resizeQueue(name: string, isLong: boolean, signal: AbortSignal): Promise<void> {
  if (!isOwn(name)) return;
  const kb = String(isLong ? LONG_REQUEST_KB : PARALLEL_QUEUE.max_sectors_kb);
  await run(["sh", "-c", 'echo "$0" >"$1"', kb, `/sys/block/${name}/queue/max_sectors_kb`], { signal });
}

/**
 * Deletes the unused loop devices of all volumes, including devices that a crash or a lazy unmount has left.
 */
export async function deleteUnusedLoops(calls: SystemCalls): Promise<void> {
  const unused = (await readdir("/sys/block")).filter((name) =>
    isOwn(name) && !existsSync(`/sys/block/${name}/loop`)
  );
  if (unused.length === 0) return;
  await using control = await open("/dev/loop-control");
  await allDone(unused.map((name) => calls.deleteLoop(control.fd, numberOf(name))));
}

/**
 * Returns mount options with which ext4 allocates the first free blocks, and prefetches no other block
 * bitmaps. Before Linux 5.13, ext4 always behaves that way.
 */
function firstFitOptions(): string[] {
  const [major, minor] = Deno.osRelease().split(".").map((part) => parseInt(part));
  return (major - 5 || minor - 13) >= 0 ? ["mb_optimize_scan=0", "no_prefetch_block_bitmaps"] : [];
}

function isOwn(name: string): boolean {
  return numberOf(name) >= FIRST_NUMBER && numberOf(name) < END_NUMBER;
}

function numberOf(name: string): number {
  return Number(/^loop(\d+)$/.exec(name)?.[1]);
}
