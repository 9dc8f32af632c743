import { type NodeLog, NodeLogService } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import { applicationOf } from "../../../runtime/contract/logs.ts";
import { reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { mayHaveLogs } from "./log_tag.ts";
import type { SelectedInstance, Selection } from "./selection.ts";
import type { ListedLog, LogsOptions, Missing } from "./types.ts";

/** Timeout for fetching the list of a node's logs, in milliseconds. */
export const LIST_LOGS_MS = 5_000;
/** Maximum number of nodes that one call asks for their log lists concurrently. */
export const CONCURRENT_LISTS = 32;

/** Reasons why a node's logs are missing, as sent in `MissingLogs`. */
export const NODE_IS_DOWN = "the node is down";
export const NODE_IS_SLOW = "the node did not answer in time";

type Options = Pick<LogsOptions, "nodeId" | "core" | "enrolled" | "network" | "engine"> & {
  signal: AbortSignal;
};
type Wanted = { applications: string[]; workloadIds: string[] };
type Node = Pick<NodeSummary, "id" | "name" | "life" | "kind" | "header">;

/**
 * The selected logs on the nodes that responded, oldest first, and the unresponsive nodes that may have more.
 */
export interface Survey {
  logs: ListedLog[];
  missing: Missing[];
}

/**
 * Lists the container logs on this node that belong to the wanted applications or workloads. Implements
 * `NodeLogService.List`.
 */
export function listLocalLogs(wanted: Wanted, engine: LogsOptions["engine"]): Omit<NodeLog, "$typeName">[] {
  const [applications, ids] = [new Set(wanted.applications), new Set(wanted.workloadIds)];
  return engine.listLogs().filter((log) => ids.has(log.id) || applications.has(applicationOf(log) ?? ""))
    .map(({ id, name, applicationId, createdMs, removedMs = 0 }) => ({
      workloadId: id,
      name,
      applicationId,
      createdMs: BigInt(Math.floor(createdMs)),
      removedMs: BigInt(removedMs),
    }));
}

/** Lists the selected logs on the nodes that may have any. Rejects only if `signal` aborts. */
export async function surveyLogs(selection: Selection, options: Options): Promise<Survey> {
  const sources = Map.groupBy(selection.sources(), ({ nodeId }) => nodeId);
  const { keys, hasPast } = selection;
  const { signal } = options;
  const nodes = allNodes([...sources.keys()], options).filter(({ id, kind, header }) => {
    const tag = header?.tags[TAG.logs];
    return sources.has(id) ||
      (kind === "hypercore" && (tag === undefined ? hasPast : mayHaveLogs(tag, keys)));
  });
  const places = new Semaphore(CONCURRENT_LISTS);
  const surveys = await places.map(
    nodes,
    (node) => surveyNode(node, { ...options, selection, here: sources.get(node.id) ?? [] }),
    signal,
  );
  return {
    logs: surveys.flatMap(({ logs }) => logs).sort((a, b) => a.createdMs - b.createdMs),
    missing: surveys.flatMap(({ missing }) => missing),
  };
}

/** Returns why a call to a node has failed, for `MissingLogs`. */
export function failureReason(error: unknown): string {
  return error instanceof RuntimeError && error.code === "timeout" ? NODE_IS_SLOW : reasonOf(error);
}

/**
 * Returns the nodes that gossip knows. Also returns, marked as failed, the enrolled members and `others` that
 * gossip does not know because they have been down since this agent started.
 */
export function allNodes(others: readonly string[], { core, enrolled }: Options): Node[] {
  const nodes = new Map<string, Node>(core.nodes().map((node) => [node.id, node]));
  const named = others.map((id) => ({ id, name: core.nodeName(id) ?? id }));
  const absent = { life: "failed", kind: "hypercore", header: undefined } as const;
  for (const { id, name } of [...enrolled.everyone, ...named]) {
    nodes.getOrInsert(id, { id, name, ...absent });
  }
  return [...nodes.values()].filter(({ id }) => others.includes(id) || !enrolled.isDenied(id));
}

async function surveyNode(
  { id: nodeId, name: node, life }: Node,
  options: Options & { selection: Selection; here: readonly SelectedInstance[] },
): Promise<Survey> {
  const { selection, here, network, engine, signal } = options;
  const failure = (reason: string) => {
    const names = [...new Set(here.filter(({ isCurrent }) => isCurrent).map(({ name }) => name))];
    return { logs: [], missing: [{ node, reason, names }] };
  };
  if (life === "failed" || life === "left") return failure(NODE_IS_DOWN);
  const workloadIds = [...selection.workloadIds, ...here.map(({ id }) => id)];
  const wanted = { applications: selection.applications, workloadIds };
  try {
    const listed = nodeId === options.nodeId
      ? listLocalLogs(wanted, engine)
      : (await network.client(NodeLogService, nodeId).list(wanted, { signal, timeoutMs: LIST_LOGS_MS })).logs;
    const logs = listed.flatMap(({ workloadId: id, createdMs, removedMs, ...owner }) => {
      const isRemoved = removedMs !== 0n;
      // Select a log by the name that is stored with it. If that name does not match and the container still
      // exists, try the workload's current name in the cluster, which can differ.
      const name = selection.nameOf({ id, ...owner, isRemoved }) ??
        here.find((each) => each.id === id && !isRemoved)?.name;
      const times = { createdMs: Number(createdMs), removedMs: Number(removedMs) || undefined };
      return name === undefined ? [] : { id, nodeId, name, ...times };
    });
    return { logs, missing: [] };
  } catch (error) {
    signal.throwIfAborted();
    return failure(failureReason(error));
  }
}
