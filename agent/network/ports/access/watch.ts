import { Closure } from "../../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { sleep } from "../../../../runtime/lib/async.ts";
import { JsonFile } from "../../../../runtime/lib/json_file.ts";
import { hostPortsText, type PublishedMapping } from "../../../spec/ports.ts";
import type { Firewalls } from "./firewalls.ts";
import type { PortAccessRecorder } from "./recorder.ts";
import type { PortAccessRecords } from "./records.ts";

export interface ClosureWatchOptions {
  nodeId: string;
  dataDir: string;
  /** How long a port must stay closed to be recorded. A firewall can close all ports while it reloads. */
  confirmMs: number;
  records: Pick<PortAccessRecords, "get">;
  firewalls: Pick<Firewalls, "own">;
  recorder: Pick<PortAccessRecorder, "closing">;
  /** Returns the host ports that this node's workloads use exclusively. */
  localPorts: () => PublishedMapping[];
}

/**
 * Records the ports that this node's firewall has closed since their workload came here. A port that was closed
 * before does not count, because a failover to such a node would otherwise close it everywhere.
 */
export class ClosureWatch {
  readonly #options: ClosureWatchOptions;
  /** Keeps the baseline, because a new firewall often takes effect with a reboot. */
  readonly #file: JsonFile<Record<string, Closure>>;
  /** The narrowest closure that each port has had here, by {@linkcode hostPortsText}. */
  #baseline: Record<string, Closure>;
  #storedJson: string;

  constructor(options: ClosureWatchOptions) {
    this.#options = options;
    this.#file = new JsonFile(`${options.dataDir}/open-ports.json`, { onDamage: () => undefined });
    this.#baseline = { ...this.#file.readSync() };
    this.#storedJson = JSON.stringify(this.#baseline);
  }

  /** Adds a reading of this node's firewall to the baseline. */
  note(ports: readonly PublishedMapping[], closures: readonly Closure[]): void {
    for (const [index, text] of ports.map(hostPortsText).entries()) {
      this.#baseline[text] = Math.min(closures[index], this.#baseline[text] ?? Closure.ALL);
    }
  }

  /** Reads the firewall if a workload has a port that could still close. Throws `failed`. */
  async look(signal: AbortSignal): Promise<void> {
    const { nodeId, records, firewalls, recorder, localPorts } = this.#options;
    const recorded = (port: PublishedMapping): Closure => records.get(port)?.closedBy[nodeId] ?? Closure.NONE;
    const open = localPorts().filter((port) => !records.get(port)?.isPublic && recorded(port) < Closure.ALL);
    const closures = open.length === 0 ? [] : await firewalls.own(open);
    const closed = open.filter((port, index) =>
      closures[index] > Math.max(recorded(port), this.#baseline[hostPortsText(port)] ?? Closure.ALL)
    );
    await this.#store();
    if (closed.length === 0) return;
    await sleep(this.#options.confirmMs, signal);
    await recorder.closing(closed);
  }

  /** Stores the baseline, without the ports whose workloads have left this node. */
  async #store(): Promise<void> {
    const local = new Set(this.#options.localPorts().map(hostPortsText));
    this.#baseline = Object.fromEntries(Object.entries(this.#baseline).filter(([text]) => local.has(text)));
    const json = JSON.stringify(this.#baseline);
    if (json !== this.#storedJson) await this.#file.write(this.#baseline);
    this.#storedJson = json;
  }
}
