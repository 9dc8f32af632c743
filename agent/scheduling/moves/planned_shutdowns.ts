import { reasonOf } from "../../../runtime/lib/errors.ts";
import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { type Log, onFailure } from "../../../runtime/lib/log.ts";
import { recentShutdowns, shutsDownTooOften } from "./core/failback.ts";

const FILE = "shutdowns.json";

/** The content of the file `shutdowns.json`, which records this machine's planned shutdowns. */
interface Stored {
  /** Times of this machine's recent planned shutdowns, in milliseconds since the epoch. */
  timesMs: number[];
  /**
   * Keys of the groups of services that moved to other nodes because this machine was last shut down. The
   * list is emptied once the agent has read it after the next start.
   */
  groups: string[];
}

/**
 * Records, for the next start of a home node's agent, which service groups moved away because the machine was
 * shut down on purpose. The record is a file in the data directory, so it needs neither a majority nor
 * support from other nodes. If the file is lost, the groups wait before failing back, as after a failure.
 */
export class PlannedShutdowns {
  readonly #file: JsonFile<Stored>;
  readonly #log: Log;
  #timesMs: number[] = [];

  constructor({ dataDir, log }: { dataDir: string; log: Log }) {
    this.#file = new JsonFile(`${dataDir}/${FILE}`, { onDamage: "throw" });
    this.#log = log;
  }

  /**
   * Returns the keys of the workload groups that the previous agent recorded at a planned shutdown. Erases
   * them, so that a later crash does not count as a planned shutdown too. Never throws.
   */
  async take(): Promise<string[]> {
    try {
      const { timesMs, groups } = await this.#file.read() ?? { timesMs: [], groups: [] };
      this.#timesMs = [...timesMs];
      if (groups.length > 0) await this.#file.write({ timesMs, groups: [] });
      return [...groups];
    } catch (error) {
      this.#log.warn("cannot tell whether the last shutdown was planned", { reason: reasonOf(error) });
      return [];
    }
  }

  /**
   * Records that the machine is shutting down on purpose. `groups` are the keys of the groups of services
   * that may move back to this node immediately after the next boot. Never throws.
   */
  async save(groups: string[]): Promise<void> {
    const timesMs = recentShutdowns(this.#timesMs, Date.now());
    const isFlapping = shutsDownTooOften(timesMs);
    if (isFlapping) {
      this.#log.warn("this machine shuts down often, so its services will wait before they fail back");
    }
    await this.#file.write({ timesMs, groups: isFlapping ? [] : groups }).catch(
      onFailure(this.#log).warn("cannot record that this shutdown is planned"),
    );
  }
}
