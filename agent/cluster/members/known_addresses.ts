import { Mutex } from "async-mutex";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { writeAtomically } from "../../../runtime/lib/files.ts";
import type { HostPort } from "../../config.ts";
import type { EnrolledNodes } from "./enrolled_nodes.ts";

/**
 * Last known addresses of the other members by node id. They are stored on disk, so that this node can fetch missed changes from
 * the members after a restart.
 */
export class KnownAddresses {
  readonly #path: string;
  readonly #log: Log;
  #addresses: ReadonlyMap<string, HostPort>;
  readonly #writing = new Mutex();

  private constructor(path: string, options: { addresses: ReadonlyMap<string, HostPort>; log: Log }) {
    this.#path = path;
    this.#addresses = options.addresses;
    this.#log = options.log;
  }

  /** Loads the addresses from disk. If the file is unreadable, starts without addresses; gossip provides them again. */
  static async open(path: string, log: Log): Promise<KnownAddresses> {
    let addresses = new Map<string, HostPort>();
    try {
      addresses = new Map(JSON.parse(await Deno.readTextFile(path)));
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) {
        log.warn("cannot read the addresses of the other members", { file: path, reason: reasonOf(error) });
      }
    }
    return new KnownAddresses(path, { addresses, log });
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
    const text = JSON.stringify([...addresses].sort());
    if (text === JSON.stringify([...this.#addresses].sort())) return;
    this.#addresses = addresses;
    this.#writing.runExclusive(() => writeAtomically(this.#path, `${text}\n`)).catch(
      onFailure(this.#log).error("cannot store the addresses of the other members"),
    );
  }

  /** Waits until the pending writes of the members' addresses to disk have finished. */
  async flush(): Promise<void> {
    await this.#writing.waitForUnlock();
  }
}
