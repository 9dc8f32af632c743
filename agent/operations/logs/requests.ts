/**
 * The failed and slow requests of applications and workloads. The node that a client has connected to keeps the
 * entry in its memory, and a call collects the entries from all nodes.
 */

import { create } from "@bufbuild/protobuf";
import {
  type ListRequestsRequest,
  type LoggedRequest,
  LoggedRequestSchema,
  NodeLogService,
} from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { featureLevelOf, REQUEST_LOG_LEVEL } from "../../cluster/core/upgrades.ts";
import { ownerOf, type RequestEntry, RequestLog } from "../../proxy/mod.ts";
import type { Scope } from "../../rpc/scope.ts";
import { isPoolMember } from "../../spec/pool_members.ts";
import { Selection } from "./selection.ts";
import { allNodes, CONCURRENT_LISTS, failureReason, LIST_LOGS_MS, NODE_IS_DOWN } from "./survey.ts";
import type { LogsOptions, Missing } from "./types.ts";

/** Number of entries that a node keeps for all applications together. */
export const MAX_NODE_REQUESTS = 20_000;
/** Maximum number of entries in a response. */
export const MAX_LISTED_REQUESTS = 2_000;
/** How often the agent takes the new entries from its proxy, in milliseconds. */
export const TAKE_REQUESTS_MS = 5_000;

type KeptEntry = RequestEntry & { applicationId: string };

/** The requests that this node's proxy has logged. */
export class NodeRequests {
  readonly #log = new RequestLog<KeptEntry>(MAX_NODE_REQUESTS);

  constructor(private readonly options: Pick<LogsOptions, "proxy" | "core" | "apps">) {}

  /** Takes the proxy's new entries, and drops those of removed applications and workloads. */
  async update(): Promise<void> {
    const { proxy, core, apps } = this.options;
    for (const entry of (await proxy.takeRequestLog()).filter(this.#isKept)) {
      // A request that names a replica by its id belongs to the replica's application too.
      const replica = core.reads.instances(entry.service)[0]?.workload.sourceRequest?.replica;
      const place = replica && { service: `${replica.application}/${replica.service}`, slot: replica.slot };
      const placed = { ...entry, ...place };
      this.#log.add({ ...placed, applicationId: apps.idsOf(ownerOf(placed))[0] ?? "" });
    }
    this.#log.retain(this.#isKept);
  }

  /** Reports whether an entry's owner exists and is no sandbox, whose host name is a secret. */
  readonly #isKept = (entry: RequestEntry): boolean => {
    const { apps, core } = this.options;
    if (entry.service.includes("/")) return apps.names.has(ownerOf(entry));
    const request = core.reads.instances(entry.service)[0]?.workload.sourceRequest;
    return request !== undefined && !isPoolMember(request);
  };

  /** Returns the entries of these applications and workload ids. Implements `NodeLogService.ListRequests`. */
  async list(owners: readonly string[]): Promise<LoggedRequest[]> {
    await this.update();
    return this.#log.list().filter((entry) => owners.includes(ownerOf(entry))).map((entry) => {
      const { service, slot, atMs } = entry;
      const name = slot === 0 ? service : `${service}.${slot}`;
      const workloadId = service.includes("/") ? entry.workloadId : service;
      return create(LoggedRequestSchema, { ...entry, name, workloadId, atMs: BigInt(Math.floor(atMs)) });
    });
  }
}

/** Returns the requests that a client has asked for, from all nodes. Implements `LogService.ListRequests`. */
export async function listRequests(
  { name, sinceMs = 0n, untilMs, tail = Infinity }: ListRequestsRequest,
  options: LogsOptions & { own: NodeRequests; scope?: Scope; signal: AbortSignal },
): Promise<{ requests: LoggedRequest[]; missing: Missing[]; omitted: number }> {
  const { own, network, nodeId, signal } = options;
  const selection = await Selection.resolve([name], options);
  const owners = [...selection.keys, ...selection.workloadIds];
  const found: LoggedRequest[] = [];
  const missing: Missing[] = [];
  const nodes = allNodes([], options).filter(({ kind }) => kind === "hypercore");
  await new Semaphore(CONCURRENT_LISTS).map(nodes, async ({ id, name: node, life, header }) => {
    const miss = (reason: string) => void missing.push({ node, reason, names: [] });
    if (life === "failed" || life === "left") return miss(NODE_IS_DOWN);
    if (header && featureLevelOf(header.tags) < REQUEST_LOG_LEVEL) {
      return miss("the node runs an older release");
    }
    try {
      const client = network.client(NodeLogService, id);
      const entries = id === nodeId
        ? await own.list(owners)
        : (await client.listRequests({ owners }, { signal, timeoutMs: LIST_LOGS_MS })).requests;
      for (const entry of entries) {
        const name = selection.nameOf({ ...entry, id: entry.workloadId, isRemoved: true });
        const isInPeriod = entry.atMs >= sinceMs && entry.atMs <= (untilMs ?? Infinity);
        if (name !== undefined && isInPeriod) found.push({ ...entry, name, node });
      }
    } catch (error) {
      signal.throwIfAborted();
      miss(failureReason(error));
    }
  }, signal);
  if (found.length === 0) selection.requireEachIn(selection.currentNames());
  const wanted = Math.min(found.length, tail);
  const count = Math.min(wanted, MAX_LISTED_REQUESTS);
  const requests = found.sort((a, b) => Number(a.atMs - b.atMs)).slice(found.length - count);
  return { requests, missing: missing.sort((a, b) => a.node.localeCompare(b.node)), omitted: wanted - count };
}
