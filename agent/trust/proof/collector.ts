import { NodeProofService, ProofService } from "../../../proto/gen/hypercore/v1/proof_pb.ts";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { ClusterView } from "../../cluster/state/cluster_view.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { askNodes, type KnownNode } from "../../rpc/ask_nodes.ts";
import type { Scope } from "../../rpc/scope.ts";
import { isWorkloadId, parseIdOrName } from "../../spec/mod.ts";
import { eventName, isPartOf, parseServiceName } from "../../spec/replica_name.ts";
import { parseExport } from "./export.ts";
import { type LogOrigin, originOf } from "./log.ts";
import { announcedProof } from "./message.ts";
import { missingRuns, type NodeLog } from "./runs.ts";
import type { AnnouncedProof } from "./verifier.ts";

/** Timeout for fetching a proof log from another node, milliseconds. */
export const EXPORT_MS = 10_000;
/** Maximum total size of the proof logs that one call collects, bytes. */
export const MAX_COLLECTED_BYTES = 64 << 20;

/** Selects the logs of some workloads, and those with a name. See `ListProofLogsRequest`. */
interface Wanted {
  name: string;
  workloadIds: string[];
}

export interface CollectorOptions {
  core: Pick<ClusterCore, "nodes" | "find" | "list">;
  view: Pick<ClusterView, "find">;
  enrolled: Pick<EnrolledNodes, "everyone" | "isDenied">;
  network: Pick<PeerNetwork, "client">;
  /** The logs of this node. */
  own: {
    origins(): Promise<LogOrigin[]>;
    export(id: string): Promise<{ workloadId: string; file: Uint8Array }>;
    newest(id: string): AnnouncedProof | undefined;
  };
  /** Knows when the previous owner of an application's or workload's name was deleted. */
  owners: { purgedAtMs(name: string): number };
}

/** A log as its node has sent it. */
export interface CollectedLog extends NodeLog {
  file: Uint8Array;
  isOwn: boolean;
  /** A proof that the node had published before it was asked for the log. */
  announced?: AnnouncedProof;
}

export interface Collected {
  logs: CollectedLog[];
  /** Describes each part that could not be collected. */
  missing: string[];
}

/** Returns the ids of the wanted workloads of which this node has proofs. */
export async function listOwnLogs(wanted: Wanted, own: CollectorOptions["own"]): Promise<string[]> {
  const ids = new Set(wanted.workloadIds);
  const isWanted = ({ id, name }: LogOrigin) => ids.has(id) || isPartOf(name, wanted.name);
  return (await own.origins()).filter(isWanted).map(({ id }) => id);
}

/** Fetches the proof logs of a workload, a service or an application from all nodes. */
export class ProofCollector {
  readonly #options: CollectorOptions;

  constructor(options: CollectorOptions) {
    this.#options = options;
  }

  /**
   * Collects the logs that `text` names, without verifying them. Throws `not-found` if there are none within
   * the scope, and `exhausted` beyond {@linkcode MAX_COLLECTED_BYTES}.
   */
  async collect(text: string, { scope, signal }: { scope?: Scope; signal: AbortSignal }): Promise<Collected> {
    const { core, enrolled } = this.#options;
    const wanted = this.#wanted(text, scope);
    const instances = wanted.workloadIds.flatMap((id) => this.#instancesOf(id));
    const { logs, answered } = await this.#fetchAll(wanted, { instances, scope, signal });
    const missing = [...new Set([...wanted.workloadIds, ...logs.map(({ workloadId }) => workloadId)])]
      .flatMap(
        (id) => {
          const proven = this.#provenGeneration(id, instances);
          const runs = missingRuns(logs.filter(({ workloadId }) => workloadId === id), proven);
          return runs.map((text) => `workload ${id}: ${text}`);
        },
      );
    // An unrelated node does not matter if all runs of one existing workload were found.
    const isWhole = wanted.name === "" && instances.length > 0 && missing.length === 0;
    const members = [...enrolled.everyone, ...core.nodes().filter(({ kind }) => kind === "hypercore")];
    const others = isWhole ? [] : members.filter(({ id }) => !enrolled.isDenied(id));
    const silent = [...instances.map(({ nodeId, nodeName }) => ({ id: nodeId, name: nodeName })), ...others]
      .filter(({ id }) => !answered.has(id));
    missing.push(...new Set(silent.map(({ name }) => `node "${name}" did not send its proofs`)));
    if (logs.length > 0 || instances.length > 0) return { logs, missing };
    const reason = ["no node has any", ...missing].join("; ");
    throw cannot(`find proofs of workload "${text}"`, "not-found", reason);
  }

  #wanted(text: string, scope: Scope | undefined): Wanted {
    const { core, view } = this.#options;
    if (parseServiceName(text) === undefined) parseIdOrName(text);
    const isAllowed = ({ workload }: ListedInstance) => scope?.includes(workload.id) ?? true;
    const nameOf = ({ workload }: ListedInstance) => eventName(workload.sourceRequest);
    const found = findWorkload(view, text);
    const isOfService = found?.workload.sourceRequest?.replica !== undefined && isPartOf(nameOf(found), text);
    if (found !== undefined && !isOfService && isAllowed(found)) {
      return { name: "", workloadIds: [found.workload.id] };
    }
    if (found === undefined && isWorkloadId(text)) return { name: "", workloadIds: [text] };
    const replicas = core.list().filter((each) => isPartOf(nameOf(each), text) && isAllowed(each));
    return { name: text, workloadIds: replicas.map(({ workload }) => workload.id) };
  }

  async #fetchAll(
    wanted: Wanted,
    { instances, scope, signal }: { instances: ListedInstance[]; scope?: Scope; signal: AbortSignal },
  ): Promise<{ logs: CollectedLog[]; answered: Set<string> }> {
    const { core, own } = this.#options;
    const logs: CollectedLog[] = [];
    const answered = new Set<string>();
    let bytes = 0;
    const ask = async (node: KnownNode) => {
      for (const workloadId of await this.#list(node, { wanted, signal })) {
        if (bytes > MAX_COLLECTED_BYTES) return;
        const instance = instances.find((each) => each.workload.id === workloadId && each.nodeId === node.id);
        const announced = node.isSelf ? own.newest(workloadId) : announcedProof(instance?.workload.proof);
        const file = await this.#fetch(node, { id: workloadId, signal });
        if (file === undefined) continue;
        const read = parseExport(file);
        const lines = "lines" in read ? read.lines : [];
        // A workload that is still starting has an empty log.
        if ("lines" in read && lines.length === 0) continue;
        if (scope !== undefined && !this.#isInScope(originOf(workloadId, lines), scope)) continue;
        bytes += file.length;
        logs.push({ workloadId, nodeId: node.id, isOwn: node.isSelf, file, lines, announced });
      }
      answered.add(node.id);
    };
    await askNodes(core, { ask, signal });
    if (bytes <= MAX_COLLECTED_BYTES) return { logs, answered };
    const reason = `they are larger than ${MAX_COLLECTED_BYTES >> 20} MiB; name one service or replica`;
    throw cannot(`collect the proofs of "${wanted.name}"`, "exhausted", reason);
  }

  /** Returns the ids of the wanted logs that a node has. */
  async #list(node: KnownNode, { wanted, signal }: { wanted: Wanted; signal: AbortSignal }) {
    const { network, own } = this.#options;
    if (wanted.name === "") return wanted.workloadIds;
    if (node.isSelf) return await listOwnLogs(wanted, own);
    const client = network.client(NodeProofService, node.id);
    return (await client.list(wanted, { signal, timeoutMs: EXPORT_MS })).workloadIds;
  }

  /** Returns a node's log of a workload; undefined if the node has none. */
  async #fetch(node: KnownNode, { id, signal }: { id: string; signal: AbortSignal }) {
    const { network, own } = this.#options;
    try {
      const { workloadId, file } = node.isSelf
        ? await own.export(id)
        : await network.client(ProofService, node.id).export({ id }, { signal, timeoutMs: EXPORT_MS });
      return workloadId === id ? file : undefined;
    } catch (error) {
      if (error instanceof RuntimeError && error.code === "not-found") return undefined;
      throw error;
    }
  }

  /** The proofs of a removed workload belong to its name's owner, unless they are those of an earlier owner. */
  #isInScope({ id, name, firstAtMs }: LogOrigin, scope: Scope): boolean {
    if (this.#instancesOf(id).length > 0) return scope.includes(id);
    return scope.coversWorkload(name) && firstAtMs >= this.#options.owners.purgedAtMs(name.split("/")[0]);
  }

  /** Returns the highest generation of a workload for which a node has published a proof, or 0. */
  #provenGeneration(id: string, instances: readonly ListedInstance[]): number {
    const proofs = instances.flatMap(({ workload }) => workload.id === id && workload.proof || []);
    return Math.max(0, ...proofs.map(({ metrics }) => Number(metrics.generation) || 0));
  }

  #instancesOf(id: string): readonly ListedInstance[] {
    const found = this.#options.core.find(id);
    return found.kind === "found" && found.id === id ? found.instances : [];
  }
}

/** Finds a workload like `ClusterView.find`; undefined if the id or name is invalid, unknown or ambiguous. */
export function findWorkload(view: Pick<ClusterView, "find">, id: string): ListedInstance | undefined {
  try {
    return view.find(id);
  } catch (error) {
    if (error instanceof RuntimeError) return undefined;
    throw error;
  }
}
