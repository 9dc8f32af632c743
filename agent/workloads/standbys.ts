import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AbortScope } from "../../runtime/lib/async.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import type { Allocation } from "./admission.ts";
import type { WorkloadContext } from "./context.ts";
import { MAX_STANDBYS, STANDBY_MS } from "../spec/limits.ts";
import { parseSpawn, type WorkloadSpec } from "../spec/mod.ts";
import { checkSharing } from "./shared_namespaces.ts";
import { SLEEPING_BYTES } from "./sleep/sleep_plan.ts";
import { slotMounts } from "./workload_volumes.ts";
import { containerSpec } from "./spawner.ts";

/** Options of {@linkcode Standbys.create}. */
export interface StandbyStart {
  /** Id with which the workload will be spawned. */
  id: string;
  /** Whether the workload's volumes are still being copied to this node. */
  isIncoming?: boolean;
  /** Cancels the creation. It has no effect on a standby that exists. */
  signal?: AbortSignal;
}

interface Standby {
  /** Cancels the creation. */
  abort: AbortController;
  cancelTimer: () => void;
  /** Whether the container was created. Never rejects. */
  isCreated: Promise<boolean>;
  removal?: Promise<void>;
}

/**
 * Containers that are created while the workloads that they replace still run, so that their spawn only has to start them.
 *
 * A standby is not a workload: it is not published, routed or restarted, and it owns no names, ports or volumes. It is allocated
 * only the memory of its task. The spawn is admitted like any other, and the engine uses the standby only if it fits.
 */
export class Standbys {
  readonly #context: WorkloadContext;
  readonly #standbys = new Map<string, Standby>();

  constructor(context: WorkloadContext) {
    this.#context = context;
  }

  /** Creates a standby, which is removed after {@linkcode STANDBY_MS}. Returns whether it exists. Idempotent. Never throws. */
  async create(request: VmSpawnRequest, options: StandbyStart): Promise<boolean> {
    const { id } = options;
    const { workloads, closing, options: { log, setTimer } } = this.#context;
    const known = this.#standbys.get(id);
    if (known !== undefined) return await known.isCreated && known.removal === undefined;
    const isStopping = closing.signal.aborted || this.#context.isShuttingDown;
    if (workloads.has(id) || isStopping || this.#standbys.size >= MAX_STANDBYS) return false;
    const abort = new AbortController();
    const isCreated = this.#create(request, { ...options, abort }).then(() => true, (error) => {
      log.info("a workload gets no standby", { id, reason: reasonOf(error) });
      return false;
    });
    this.#standbys.set(id, { abort, isCreated, cancelTimer: setTimer(() => this.remove(id), STANDBY_MS) });
    if (await isCreated) return true;
    await this.remove(id);
    return false;
  }

  /** Removes a standby and releases its memory. If its workload was spawned, only forgets it. Never throws. */
  async remove(id: string): Promise<void> {
    const standby = this.#standbys.get(id);
    if (standby !== undefined) await (standby.removal ??= this.#remove(id, standby));
  }

  /** Removes all standbys. Never throws. */
  async removeAll(): Promise<void> {
    await Promise.all([...this.#standbys.keys()].map((id) => this.remove(id)));
  }

  async #create(request: VmSpawnRequest, options: StandbyStart & { abort: AbortController }): Promise<void> {
    const { id, isIncoming, abort } = options;
    const { ledger, starts, options: { engine, node, policies, devices, volumes, onChange } } = this.#context;
    using scope = new AbortScope([abort.signal, options.signal]);
    const { signal } = scope;
    const spec = parseSpawn(request, node);
    ledger.reserve(id, allocationOf(spec));
    onChange();
    await checkSharing(this.#context, request, spec.mounts);
    await devices.check(spec);
    if (!isIncoming) await volumes.check(spec.mounts);
    const chosen = await policies.choose(request);
    const admission = policies.admit(chosen.own, { ...spec, id }, { isDryRun: true });
    const secrets = await this.#context.openSecrets({ spec }, signal);
    const mounts = await volumes.resolve(spec.mounts);
    using _place = await starts.acquire(signal);
    const { replica } = spec;
    await engine.createStandby(
      containerSpec({ id, spec, request }, { admission, secrets, mounts, capacity: ledger.capacity }),
      {
        signal,
        isIncoming,
        mountDeclared: replica && ((targets) => Promise.resolve(slotMounts(replica.slotId, targets))),
      },
    );
  }

  async #remove(id: string, { abort, cancelTimer, isCreated }: Standby): Promise<void> {
    const { workloads, ledger, options: { engine, log, onChange } } = this.#context;
    cancelTimer();
    abort.abort();
    try {
      if (await isCreated) await engine.removeStandby(id);
    } catch (error) {
      log.warn("cannot remove a standby", { id, error: reasonOf(error) });
    }
    this.#standbys.delete(id);
    // The spawn has replaced the allocation.
    if (workloads.has(id)) return;
    ledger.release(id);
    onChange();
  }
}

/** Returns the resources of a standby: the memory of a created task, as for a sleeping workload. */
function allocationOf({ memoryBytes }: WorkloadSpec): Allocation {
  const nothing = { milliCpus: 0, domains: [], ports: [], ownPorts: [], published: [], mounts: [] };
  return { ...nothing, memoryBytes: Math.min(memoryBytes, SLEEPING_BYTES) };
}
