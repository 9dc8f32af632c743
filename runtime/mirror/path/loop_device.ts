/**
 * The loop devices of mirrored volumes, whose queues are short so that commits do not wait behind bulk writes. Such settings outlive
 * the use of a device, so each mount gets one of its own. See docs/explanations/mirrors.md.
 *
 * @module
 */
import { createHash, randomInt } from "node:crypto";
import { existsSync } from "node:fs";
import { open, readdir } from "node:fs/promises";
import { allDone } from "../../lib/async.ts";
import { run } from "../context.ts";
import type { SystemCalls } from "../system_calls.ts";

/** How a loop device passes requests to its file: through the page cache, or with direct I/O, one or several at a time. */
export type LoopMode = "buffered" | "serial" | "parallel";

/** Queues of 4 MiB, as settings of sysfs. Where each request takes a round trip, they are as few as the kernel allows. */
const SERIAL_QUEUE = { nr_requests: 4, max_sectors_kb: 1_024 };
const PARALLEL_QUEUE = { nr_requests: 16, max_sectors_kb: 256 };
/** Size of a request in the long queue of 16 MiB. */
const LONG_REQUEST_KB = 1_024;
/** Range of the devices' numbers. Other programs get the lowest free one, and higher ones are invalid with the module's `max_part=63`. */
const [FIRST_NUMBER, END_NUMBER] = [8_192, 16_384];
/** Number of random devices that a mount tries. */
const CANDIDATES = 4;
/** Options of every mount. Zeroing the inode tables would only fill the sparse files. */
const COMMON_OPTIONS = ["nosuid", "nodev", "noinit_itable", "errors=remount-ro"];

/**
 * Mounts the file $0 at $1 in the mode $2 with the options $3, on the first usable one of the remaining arguments, which losetup creates. `mount -o loop`
 * would ask each loop device for its file, and so wait for any other volume that hangs. The kernel defers the detachment until the
 * last unmount.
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
 * Mounts the ext4 file system in `file`. Takes a shared device if new ones do not appear in /dev, and buffers if the kernel refuses direct
 * I/O. It cannot be canceled, which would leave the device attached, but ends with the front end. With `hasStableNumber`, the
 * same path gets the same device each time, if that is free. `options` are further mount options. Throws `failed`.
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

/** Shortens the queue of a device such as `loop8192`. Waits for its pending requests. Throws if the device is shared, or sysfs refuses. */
export async function shortenQueue(name: string, mode: LoopMode): Promise<void> {
  if (!isOwn(name)) throw new Error("new loop devices do not appear in /dev");
  const settings = {
    scheduler: "none",
    ...mode === "parallel" ? PARALLEL_QUEUE : SERIAL_QUEUE,
    // Writeback throttling would take the network's latency for congestion, and leave a single write in flight.
    wbt_lat_usec: 0,
  };
  for (const [setting, value] of Object.entries(settings)) {
    const path = `/sys/block/${name}/queue/${setting}`;
    // Each write freezes the queue, which is slow, even if it names the scheduler that is selected already.
    if (!existsSync(path) || (await Deno.readTextFile(path)).includes(`[${value}]`)) continue;
    await Deno.writeTextFile(path, String(value));
  }
}

/** Gives a parallel device the long or the short queue. A child process does that, because it waits for the pending requests. Throws `failed`. */
export async function resizeQueue(name: string, isLong: boolean, signal: AbortSignal): Promise<void> {
  if (!isOwn(name)) return;
  const kb = String(isLong ? LONG_REQUEST_KB : PARALLEL_QUEUE.max_sectors_kb);
  await run(["sh", "-c", 'echo "$0" >"$1"', kb, `/sys/block/${name}/queue/max_sectors_kb`], { signal });
}

/** Deletes the unused devices of all volumes, also those that a crash or a lazy unmount has left. */
export async function deleteUnusedLoops(calls: SystemCalls): Promise<void> {
  const unused = (await readdir("/sys/block")).filter((name) =>
    isOwn(name) && !existsSync(`/sys/block/${name}/loop`)
  );
  if (unused.length === 0) return;
  await using control = await open("/dev/loop-control");
  await allDone(unused.map((name) => calls.deleteLoop(control.fd, numberOf(name))));
}

/** Returns mount options with which ext4 takes the first free blocks and loads no others. Before Linux 5.13 it always does. */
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
