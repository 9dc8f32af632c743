import { diskLevelOf } from "../kernel/disk_level.ts";
import type { CopyContext } from "./context.ts";
import { GROWTH_SHARE, GROWTH_WINDOW_MS, MIRROR_FLOOR, MIRROR_LIMIT } from "./contract.ts";
import { Daemon } from "./daemon.ts";
import type { Image } from "./image.ts";

/**
 * Bash script that stops a mirror's NBD daemon when the mirror's disk image grows on a nearly full disk. The
 * arguments are the image, the daemon's pid, and the disk's floor ({@linkcode MIRROR_FLOOR}) in millionths.
 *
 * - The script writes a line to the daemon's pipe `errors`. That stops the daemon, exactly as its own ENOSPC
 *   would.
 * - Below the floor, an image that grows quickly ({@linkcode GROWTH_SHARE}) is stopped. The others continue down to
 *   {@linkcode MIRROR_LIMIT}. An image that does not grow is left alone.
 * - The polling interval is the time that a writer of 1 GB/s needs to reach the floor, from 0.1 to 5 s.
 *   Below the floor it is 0.2 s.
 * - A measurement starts two processes, so it is made only every 5 s while the daemon writes less than 1 MiB.
 */
const SCRIPT = /* bash */ `
exec 2>/dev/null 3<>../errors 4<>errors
before=$(stat -c %b -- "$1")
base=$before free=0 floor=0
measure() {
  tenths=2 waited=0 measured=$written
  taken=$(stat -c %b -- "$1") && level=$(stat -f -c "free = %a * %S, floor = %b * $3 / 1000000 * %S" -- "$1") || return
  ((level, room = free - floor, mille = floor / ${1_000 * MIRROR_FLOOR}))
  ((SECONDS < ${GROWTH_WINDOW_MS / 1_000})) || base=$before SECONDS=0
  ((quick = (taken - base) * 512 > ${1_000 * GROWTH_SHARE} * mille))
  ((last = free < ${1_000 * MIRROR_LIMIT} * mille))
  if ((room < 0 && taken > before && (quick || last))); then echo '(ENOSPC)' >&3; exit; fi
  ((room < 0 && taken > base)) || base=$taken SECONDS=0
  before=$taken
  ((room < 0 || (tenths = room < 4900000000 ? room / 100000000 + 1 : 50)))
}
waited=50
echo $$ >ready
while [ -e ready ] && kill -0 "$2"; do
  { read -r && read -r _ written; } <"/proc/$2/io" && ((waited < 50 && written - measured < 1048576)) || measure "$@"
  ((waited += tenths))
  read -r -t $((tenths / 10)).$((tenths % 10)) -u 4
done`;

/**
 * Keeps a mirror from filling its node's disk, with a process that needs no agent. See
 * docs/explanations/storage.md.
 */
export class SpaceGuard {
  readonly #daemon: Daemon;
  readonly #image: Image;
  /** Fraction of the disk that must stay free. */
  readonly #floor: number;
  /** Number of sectors that the mirror's disk image occupied when this agent began to watch its growth. */
  #firstSectors = Infinity;

  constructor(context: CopyContext, image: Image) {
    this.#daemon = new Daemon(context, "export/guard");
    this.#image = image;
    this.#floor = MIRROR_FLOOR * (context.diskReserve ?? 0);
  }

  /**
   * Starts a process that watches a mirror's disk image. If the image grows while the disk is too full, the
   * process stops the mirror's NBD daemon. Throws `failed`.
   */
  async watch(exported: Daemon): Promise<void> {
    const running = await exported.process();
    if (this.#floor === 0 || running === undefined) return;
    this.#firstSectors = (await Deno.stat(this.#image.path)).blocks!;
    const args = [this.#image.path, String(running.pid), String(Math.round(1e6 * this.#floor))];
    await this.#daemon.startProgram(["bash", "-c", SCRIPT, "hypercore-space-guard", ...args]);
  }

  /**
   * Returns whether the mirror's disk image has grown and left too little free space on the disk. A
   * background script watches for the same condition, but a short resync can finish before the script
   * notices.
   */
  async isExceeded(): Promise<boolean> {
    if ((await Deno.stat(this.#image.path)).blocks! <= this.#firstSectors) return false;
    const { free, total } = await diskLevelOf(this.#image.path);
    return free.bytes < this.#floor * total.bytes;
  }

  remove(): Promise<void> {
    return this.#daemon.remove();
  }
}
