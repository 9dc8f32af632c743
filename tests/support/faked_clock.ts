import { globSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

export const DAY_MS = 86_400_000;

/**
 * A wall clock that libfaketime gives to some programs. By default their monotonic clock stays real, because a jump of it would end all leases, as
 * a suspended machine does. Programs in Go, such as containerd, restic and pebble, ignore the library.
 */
export class FakedClock {
  /** Command that runs a program with this clock. */
  readonly wrapper: readonly string[];
  readonly #file: string;
  #aheadSeconds = 0;

  /** Begins at the real time. With `movesTimers`, the monotonic clock jumps too, and each timer fires once. Throws an Error without libfaketime. */
  constructor(dir: string, { movesTimers = false } = {}) {
    const [library] = globSync("/usr/lib/*/faketime/libfaketimeMT.so.1");
    if (library === undefined) throw new Error('Cannot find libfaketime; run "tools/setup.sh aging"');
    this.#file = `${dir}/clock`;
    this.#write();
    this.wrapper = [
      "env",
      `LD_PRELOAD=${library}`,
      `FAKETIME_TIMESTAMP_FILE=${this.#file}`,
      "FAKETIME_CACHE_DURATION=0",
      `FAKETIME_DONT_FAKE_MONOTONIC=${movesTimers ? 0 : 1}`,
      "FAKETIME_DISABLE_SHM=1",
      "NO_FAKE_STAT=1",
    ];
  }

  get nowMs(): number {
    return Date.now() + this.#aheadSeconds * 1000;
  }

  /** Sets the clock to a time in milliseconds since the epoch, or up to two seconds later. */
  async jumpTo(timeMs: number): Promise<void> {
    // Each program reads the file once in each second, so a change just before the next one reaches all together.
    await setTimeout((1950 - Date.now() % 1000) % 1000);
    this.#aheadSeconds = Math.ceil((timeMs - Date.now()) / 1000);
    this.#write();
    await setTimeout(1000 - Date.now() % 1000);
  }

  #write(): void {
    Deno.writeTextFileSync(`${this.#file}.new`, `+${this.#aheadSeconds}\n`);
    Deno.renameSync(`${this.#file}.new`, this.#file);
  }
}
