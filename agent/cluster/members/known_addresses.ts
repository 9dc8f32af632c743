import { Mutex } from "async-mutex";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import type { HostPort } from "../../config.ts";
import type { EnrolledNodes } from "./enrolled_nodes.ts";

/**
 * Last known addresses of the other members by node id. They are stored on disk, so that this node can fetch missed changes from
 * the members after a restart.
 */
export class KnownAddresses {
  readonly #file: JsonFile<Map<string, HostPort>, [string, HostPort][]>;
  readonly #log: Log;
  #addresses: ReadonlyMap<string, HostPort> = new Map();
  readonly #writing = new Mutex();

  private constructor(path: string, log: Log) {
    this.#file = new JsonFile(path, { onDamage: "throw", decode: (stored) => new Map(stored) });
    this.#log = log;
  }

  /** Loads the addresses from disk. If the file is unreadable, starts without addresses; gossip provides them again. */
  static async open(path: string, log: Log): Promise<KnownAddresses> {
    const known = new KnownAddresses(path, log);
    const warn = onFailure(log).warn("cannot read the addresses of the other members", { file: path });
    known.#addresses = await known.#file.read().catch(warn) ?? new Map();
    return known;
  }

  get all(): ReadonlyMap<string, HostPort> {
    return this.#addresses;
  }

  /**
   * Adds the addresses of members, and removes the addresses of revoked nodes. Writes changes to disk in the
   * background.
   *
   * The address of a known node without a member record is kept. The record may have been dropped because a
   * revoked node signed it, and this node then needs the address to ask for the replacement.
   */
  update(found: ReadonlyMap<string, HostPort>, enrolled: Pick<EnrolledNodes, "isMember" | "isDenied">): void {
    const addresses = new Map([
      ...[...this.#addresses].filter(([id]) => !enrolled.isDenied(id)),
      ...[...found].filter(([id]) => enrolled.isMember(id)),
    ]);
    const entries = [...addresses].sort();
    if (JSON.stringify(entries) === JSON.stringify([...this.#addresses].sort())) return;
    this.#addresses = addresses;
    this.#writing.runExclusive(() => this.#file.write(entries)).catch(
      onFailure(this.#log).error("cannot store the addresses of the other members"),
    );
  }

  /** Waits until the pending writes of the members' addresses to disk have finished. */
  async flush(): Promise<void> {
    await this.#writing.waitForUnlock();
  }
}
