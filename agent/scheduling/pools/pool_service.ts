import { create, equals, fromBinary } from "@bufbuild/protobuf";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type CreatePoolRequest,
  PoolRecordSchema,
  PoolService,
} from "../../../proto/gen/hypercore/v1/pool_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { POOLS_LEVEL, requireUpgraded } from "../../cluster/core/upgrades.ts";
import { changes, clientApi } from "../../rpc/access.ts";
import type { Feature } from "../../rpc/mod.ts";
import { clientName } from "../../rpc/principal.ts";
import { requireClusterGrants } from "../../spec/grants.ts";
import { inRange } from "../../spec/invalid.ts";
import { MAX_POOL_SIZE } from "../../spec/limits.ts";
import { checkClientDigest, parseSpawn } from "../../spec/mod.ts";
import { digestOf, type ImageNames, requireTrustedImage } from "../../storage/images/privileged_images.ts";
import { newId } from "../../workloads/mod.ts";
import type { Placement } from "../placement/mod.ts";
import type { PoolRecords } from "./pool_records.ts";
import { poolRequest } from "./pool_request.ts";

/** Maximum number of pools in the cluster. */
export const MAX_POOLS = 256;

export interface PoolServiceOptions extends ImageNames {
  pools: PoolRecords;
  core: Pick<ClusterCore, "nodes" | "isMember">;
  placement: Pick<Placement, "placer" | "policies" | "uniqueness">;
  workloadSecrets: Pick<WorkloadSecrets, "check">;
}

/** Opens the service that creates pools. Each node fills them by itself; see agent/sandboxes/pools/. */
export function openPoolService(options: PoolServiceOptions): Feature {
  return {
    clientApis: [clientApi(PoolService, {
      methods: {
        create: (request, context) =>
          createPool(request, { ...options, createdBy: clientName(context) ?? "", signal: context.signal }),
      },
      // Tokens with a scope create no pools, so that the operator chooses how their sandboxes are isolated.
      access: { create: { ...changes("operate", "size"), isOverridable: true, stores: "create the pool" } },
    })],
    recordKinds: {
      "sandbox-pool"({ value }) {
        const { request } = fromBinary(PoolRecordSchema, value);
        const remedy = request?.env.length ? "spawn the pool again with new variables" : undefined;
        return { detail: `pool of ${request?.imageRef}`, remedy };
      },
    },
  };
}

type Call = PoolServiceOptions & { createdBy: string; signal: AbortSignal };

async function createPool(
  { size, request: given = create(VmSpawnRequestSchema) }: CreatePoolRequest,
  call: Call,
): Promise<{ id: string }> {
  const { pools, core, placement, createdBy, signal } = call;
  inRange(size, { field: "size", min: 1, max: MAX_POOL_SIZE });
  const { name } = given;
  requireUpgraded(core, { action: "create the pool", feature: "a pool", level: POOLS_LEVEL });
  const request = await checkedRequest(given, call);
  const id = pools.get(name)?.id ?? newId();
  const lock = await placement.uniqueness.lock({ kind: "name", value: name }, id, signal);
  try {
    const before = pools.get(name);
    if (before === undefined && pools.list().length >= MAX_POOLS) {
      const reason = `the limit of ${MAX_POOLS} pools is reached; remove unused ones`;
      throw cannot("create the pool", "exhausted", reason);
    }
    const isSame = before !== undefined && equals(VmSpawnRequestSchema, before.request, request);
    const [revision, createdAtMs] = [isSame ? before.revision : newId(), before?.createdAtMs ?? Date.now()];
    await pools.put({ id, name, size, revision, createdAtMs, createdBy, request });
  } finally {
    await lock.release();
  }
  return { id };
}

/** Returns the request to store, with its policy and the digest of its image. Throws if no node can run it. */
async function checkedRequest(given: VmSpawnRequest, call: Call): Promise<VmSpawnRequest> {
  const { placement: { placer, policies }, workloadSecrets, signal } = call;
  const asked = poolRequest(given);
  const spec = parseSpawn(asked, { nodeName: asked.node, reservedPorts: new Set() });
  checkClientDigest(asked);
  requireClusterGrants(asked);
  if (!given.runtime?.name && !policies.candidates().some((node) => node.capabilities?.includes("kvm"))) {
    const reason = "its members are microVMs with KVM by default, and no node has KVM; choose " +
      "--runtime runsc (gVisor), --runtime runc (containers, which share the node's kernel), " +
      "or --runtime vm on agents with --vm-emulation (slow, and not a security boundary)";
    throw cannot("create the pool", "precondition", reason);
  }
  await requireTrustedImage(asked, call);
  await workloadSecrets.check(spec.secrets, signal);
  const { request } = await policies.judge(asked, {});
  await placer.choose(request, { signal });
  const imageDigest = request.imageDigest || await digestOf(request.imageRef, call);
  return { ...request, imageDigest };
}
