/** What all nodes know about pools: their members, and why nodes cannot fill them. */

import { create } from "@bufbuild/protobuf";
import {
  type WorkloadState,
  WorkloadStateSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { redactRequest } from "../../spec/redaction.ts";
import type { StoredPool } from "./pool_records.ts";

/** A node publishes the problems of this many pools, with reasons of this length. */
const [MAX_PUBLISHED, MAX_REASON_LENGTH] = [8, 300];

/** Why a node starts no members of a pool. */
export interface PoolProblem {
  /** `excluded`: the node is not eligible. `full`: a limit is reached. `failing`: the starts fail. */
  kind: "excluded" | "full" | "failing";
  reason: string;
}

/** Returns the members of a pool on all nodes, also on unreachable ones. */
export function membersOf(name: string, core: Pick<ClusterCore, "list">): ListedInstance[] {
  return core.list().filter(({ workload }) => workload.sourceRequest?.job?.pool === name);
}

/** Returns the members of a pool that start or run on live nodes. */
export function liveMembersOf(name: string, core: Pick<ClusterCore, "list">): ListedInstance[] {
  return membersOf(name, core).filter(({ isLive, workload }) =>
    isLive && workload.status !== "stopping" && !hasEnded(workload)
  );
}

/** Converts a pool to an API message. The API lists a pool as a workload without a node. */
export function poolState(pool: StoredPool, core: Pick<ClusterCore, "list">): WorkloadState {
  const { id, name, size, createdAtMs, createdBy, request } = pool;
  const members = liveMembersOf(name, core).map(({ workload }) => workload);
  return create(WorkloadStateSchema, {
    id,
    sourceRequest: redactRequest(request),
    status: "pool",
    createdAtMs: BigInt(createdAtMs),
    pool: {
      size,
      ready: members.filter(({ isReady }) => isReady).length,
      claimed: members.filter(({ claimedAtMs }) => claimedAtMs > 0n).length,
      createdBy,
    },
  });
}

/** Returns the state tag with which a node publishes its problems, which are given by the pool's name. */
export function problemTags(problems: readonly (readonly [string, PoolProblem])[]): Record<string, string> {
  const rank = ({ kind }: PoolProblem) => Number(kind === "excluded");
  const texts = problems.toSorted(([, a], [, b]) => rank(a) - rank(b)).slice(0, MAX_PUBLISHED)
    .map(([name, { kind, reason }]) => [name, `${kind} ${reason.slice(0, MAX_REASON_LENGTH)}`]);
  return texts.length === 0 ? {} : { [TAG.pools]: String(new URLSearchParams(texts)) };
}

/** Returns the problems that live nodes have published for a pool. */
export function problemsOf(
  name: string,
  core: Pick<ClusterCore, "nodes">,
): (PoolProblem & { node: string })[] {
  return core.nodes().filter(({ life }) => life === "live").flatMap(({ name: node, header }) => {
    const text = new URLSearchParams(header?.tags[TAG.pools]).get(name) ?? "";
    const [, kind, reason] = /^(excluded|full|failing) (.*)$/s.exec(text) ?? [];
    return kind === undefined ? [] : { node, kind: kind as PoolProblem["kind"], reason };
  });
}
