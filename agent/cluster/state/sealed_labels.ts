import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { envEntries, type RoutingVariables, routingVariables } from "../../spec/docker/routing_variables.ts";
import { type SealingKey, type SealingKeys, sealMessage, unsealMessage } from "../records/sealing.ts";
import { MAX_SEALED_LABELS_BYTES } from "../core/limits.ts";

const CONTEXT = "hypercore/labels/1";
/** Number of the cluster's latest keys that stay in memory, to open states that were published before a rotation. */
export const MAX_REMEMBERED_KEYS = 4;
/** Upper bound of what the encoding adds to one label, in bytes. */
const LABEL_OVERHEAD_BYTES = 10;
/** Upper bound of what the encryption and the field `is_listed` add to the labels, in bytes. */
const SEALING_OVERHEAD_BYTES = 48;

export interface SealedLabelsOptions {
  keys: SealingKeys;
  log: Log;
}

/**
 * Encrypts the labels in this node's published state, and decrypts those in the states of all nodes. States
 * travel by gossip, whose key is no proof of membership. They are signed and relayed in their sealed form, so
 * whoever needs the labels of a workload calls {@linkcode SealedLabels.open}. The routing variables of a
 * standalone workload are sealed with its labels.
 */
export class SealedLabels {
  /** Called when this node's workloads must be sealed and published again. */
  onChange: () => void = () => {};
  readonly #options: SealedLabelsOptions;
  /** The cluster's latest keys, the current one first. */
  #keys: SealingKey[];
  /** Each encryption gives other bytes, which would count as a change of the workload without this cache. */
  #sealed = new WeakMap<VmSpawnRequest, Uint8Array<ArrayBuffer>>();
  readonly #opened = new WeakMap<WorkloadState, WorkloadState>();
  /** Kept apart from the opened states, because API clients with the role `read` see those. */
  readonly #variables = new WeakMap<WorkloadState, RoutingVariables>();

  constructor(options: SealedLabelsOptions) {
    this.#options = options;
    this.#keys = [options.keys.current()];
  }

  /** Call this after a change of the cluster's keys. */
  refresh(): void {
    const key = this.#options.keys.current();
    if (key.id === this.#keys[0].id) return;
    this.#keys = [key, ...this.#keys.filter(({ id }) => id !== key.id)].slice(0, MAX_REMEMBERED_KEYS);
    this.#sealed = new WeakMap();
    this.onChange();
  }

  /** Returns the state of a local workload with its labels sealed. `request` is the workload's stored request. */
  seal(state: WorkloadState, request: VmSpawnRequest): WorkloadState {
    const env = request.isListed && !request.replica ? envEntries(routingVariables(request.env)) : [];
    if (Object.keys(request.labels).length + env.length === 0) return state;
    const sealedLabels = this.#sealed.getOrInsertComputed(request, () => {
      const content = toBinary(VmSpawnRequestSchema, fittingLabels({ ...request, env }));
      return new Uint8Array(sealMessage(content, { keys: this.#options.keys, context: CONTEXT }));
    });
    // `isListed` is sealed too, so that no Docker socket lists the workload without the labels that protect it.
    const sourceRequest = { ...state.sourceRequest!, labels: {}, isListed: false };
    return { ...state, sourceRequest, sealedLabels, requestIsCut: true };
  }

  /** Returns a published state with its labels decrypted, or without labels if this node lacks their key. */
  open(state: WorkloadState): WorkloadState {
    if (state.sealedLabels.length === 0 || state.sourceRequest === undefined) return state;
    const known = this.#opened.get(state);
    if (known !== undefined) return known;
    const content = this.#decrypt(state);
    const { labels = {}, env = [], isListed = false } = content ?? {};
    const sourceRequest = { ...state.sourceRequest, labels, isListed };
    const opened = { ...state, sourceRequest, sealedLabels: new Uint8Array() };
    this.#variables.set(opened, routingVariables(env));
    // A missing key may still arrive.
    if (content !== undefined) this.#opened.set(state, opened);
    return opened;
  }

  /** Returns the routing variables of a standalone workload, whose state {@linkcode open} has returned. */
  variablesOf(opened: WorkloadState): RoutingVariables {
    return this.#variables.get(opened) ?? {};
  }

  /** Returns undefined if this node lacks the key, and no labels if they are damaged. */
  #decrypt({ id, sealedLabels }: WorkloadState): VmSpawnRequest | undefined {
    const { keys: own, log } = this.#options;
    const keys: SealingKeys = {
      current: () => own.current(),
      find: (keyId) => own.find(keyId) ?? this.#keys.find((key) => key.id === keyId),
    };
    try {
      const content = unsealMessage(sealedLabels, { keys, context: CONTEXT });
      return content && fromBinary(VmSpawnRequestSchema, content);
    } catch (error) {
      log.warn("cannot decrypt the labels of a workload", { id, reason: reasonOf(error) });
      return create(VmSpawnRequestSchema);
    }
  }
}

/**
 * Returns a request with only the labels that fit into {@linkcode MAX_SEALED_LABELS_BYTES}. Prefers short
 * labels, as policies usually match those. The result is listed only if it has all labels and all of `env`.
 */
function fittingLabels({ labels, env, isListed }: VmSpawnRequest): VmSpawnRequest {
  const sizeOf = (label: readonly string[]) => new TextEncoder().encode(label.join("")).length;
  const all = Object.entries(labels);
  let freeBytes = MAX_SEALED_LABELS_BYTES - SEALING_OVERHEAD_BYTES;
  const fitting = new Set<[string, string]>();
  for (const label of all.toSorted((a, b) => sizeOf(a) - sizeOf(b))) {
    freeBytes -= sizeOf(label) + LABEL_OVERHEAD_BYTES;
    if (freeBytes >= 0) fitting.add(label);
  }
  for (const entry of env) freeBytes -= sizeOf([entry]) + LABEL_OVERHEAD_BYTES;
  const isComplete = freeBytes >= 0;
  return create(VmSpawnRequestSchema, {
    labels: Object.fromEntries(all.filter((label) => fitting.has(label))),
    env: isComplete ? env : [],
    isListed: isListed && isComplete,
  });
}
