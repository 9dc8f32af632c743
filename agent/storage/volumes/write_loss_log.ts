import { readIfExists, writeAtomically } from "../../../runtime/lib/files.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { bootId } from "../../../runtime/mirror/daemon.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { decodeLosses, encodeLosses, NO_LOSSES, withForcedUnmount } from "./core/write_losses.ts";

/** The content of the file `write-losses.json`. */
interface Stored {
  /** Whether workloads may have run since the last clean shutdown. */
  isInUse: boolean;
  losses: string;
}

interface Options {
  dataDir: string;
  stateDir: string;
  log: Log;
}

/**
 * Remembers the failures in which this node may have lost writes that were not synced; see
 * `core/write_losses.ts`. They are in a file, because a failing node often has no majority. No method throws.
 */
export class WriteLossLog {
  /** Called when {@linkcode tags} has changed. */
  onChange: () => void = () => {};
  readonly #options: Options;
  readonly #writing = new Semaphore(1);
  #losses = NO_LOSSES;
  #isInUse = true;

  private constructor(options: Options) {
    this.#options = options;
  }

  /** Reads the file. Records a failure if the machine has booted since, and was not shut down cleanly. */
  static async open({ dataDir, stateDir }: Omit<Options, "log">, log: Log): Promise<WriteLossLog> {
    const opened = new WriteLossLog({ dataDir, stateDir, log });
    await opened.#load().catch(onFailure(log).warn("cannot tell whether this machine has crashed"));
    return opened;
  }

  /** The tags with which this node publishes its failures. */
  get tags(): Record<string, string> {
    return this.#losses.failedAtMs === 0 ? {} : { [TAG.writeLosses]: encodeLosses(this.#losses) };
  }

  /** Records that data continues from the state that a crash has left. */
  noteFailure(): Promise<void> {
    this.#losses = { ...this.#losses, failedAtMs: Date.now() };
    this.onChange();
    return this.#save();
  }

  noteForcedUnmount(volumeId: string): Promise<void> {
    this.#losses = withForcedUnmount(this.#losses, { volumeId, atMs: Date.now() });
    this.onChange();
    return this.#save();
  }

  /** Records that all workloads have stopped, so that the next boot does not count as a crash. */
  noteShutdown(): Promise<void> {
    this.#isInUse = false;
    return this.#save();
  }

  get #file(): JsonFile<Stored> {
    return new JsonFile(`${this.#options.dataDir}/write-losses.json`, { onDamage: "throw" });
  }

  async #load(): Promise<void> {
    const stored = await this.#file.read();
    this.#losses = decodeLosses(stored?.losses);
    const bootMark = `${this.#options.stateDir}/boot-id`;
    const hasBooted = await readIfExists(bootMark) !== bootId();
    if (!stored?.isInUse) await this.#save();
    else if (hasBooted) await this.noteFailure();
    if (hasBooted) await writeAtomically(bootMark, bootId(), { isVolatile: true });
  }

  #save(): Promise<void> {
    return this.#writing.run(() => {
      const stored: Stored = { isInUse: this.#isInUse, losses: encodeLosses(this.#losses) };
      return this.#file.write(stored);
    }).catch(onFailure(this.#options.log).warn("cannot record which writes may have been lost"));
  }
}
