import { create } from "@bufbuild/protobuf";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  type PreviewRequest,
  type PreviewResponse,
  PreviewResponseSchema,
} from "../../proto/gen/hypercore/v1/peer_pb.ts";
import { tagOf } from "../../runtime/lib/error_tags.ts";
import { asError, reasonOf } from "../../runtime/lib/errors.ts";
import type { WorkloadSpec } from "../spec/mod.ts";
import { parsePorts, parsePublished } from "../spec/ports.ts";
import type { WorkloadContext } from "./context.ts";
import { checkImageVolumes } from "./image_volumes.ts";
import { findDatabases, servicesOnSameData } from "./shared_data.ts";
import { checkAdmission, reservePorts } from "./spawner.ts";
import { yieldingIds } from "./unclaimed_members.ts";

/**
 * Returns which of several workloads this node would admit, using the same checks as a spawn, and how much
 * capacity it has left. Creates nothing. `pendingGrants` lists allowlist entries that count as present.
 */
export async function preview(
  context: WorkloadContext,
  question: PreviewRequest,
  pendingGrants?: readonly string[],
): Promise<PreviewResponse> {
  const { requests, replacedIds, endingIds, skipsPorts, comparesMounts, findsDatabases } = question;
  const stopping = [...context.workloads.values()].filter(({ phase }) => phase === "stopping").map(({ id }) =>
    id
  );
  // Check the ports of all requests in a single call first. Checking each request separately is slow, because
  // every check runs an external program.
  const arePortsFree = skipsPorts || await portRefusal(context, requests) === "";
  const without = [...replacedIds, ...stopping];
  const admitted: WorkloadSpec[] = [];
  // Run the admission checks concurrently, because each may wait for a registry.
  const checks = requests.map(async (request) => {
    const spec = await checkAdmission(context, request, { replacedIds: without, pendingGrants });
    await checkImageVolumes(context, spec, question.imageVolumes);
    return spec;
  });
  await Promise.allSettled(checks);
  const admit = (spec: WorkloadSpec) => {
    // Check the node's limit on host ports for all admitted replicas together. Replicas of a service share
    // their ports, so adding up each replica's ports would count too many.
    const refusal = context.ledger.portRefusal([...admitted, spec], new Set(without));
    if (refusal !== undefined) throw refusal;
    admitted.push(spec);
  };
  const sharers = comparesMounts ? await servicesOnSameData(context, requests) : [];
  const verdicts = [];
  for (const [at, request] of requests.entries()) {
    const error = await checks[at].then(admit).catch(asError);
    const refusal = error?.message ?? "";
    verdicts.push({
      refusal,
      lacksHostAccess: tagOf(error) === "host-access",
      portRefusal: arePortsFree ? "" : await portRefusal(context, [request]),
      servicesOnSameData: sharers.at(at),
      // Look only into the mounts of an admitted request, so that a client learns nothing about other paths.
      databases: findsDatabases && refusal === "" ? await findDatabases(context, request) : [],
    });
  }
  const { milliCpus, memoryBytes, workloads, addresses } = context.ledger.room(
    new Set([...endingIds, ...stopping, ...yieldingIds(context)]),
  );
  return create(PreviewResponseSchema, {
    verdicts,
    freeMilliCpus: milliCpus,
    freeMemoryBytes: BigInt(memoryBytes),
    usedMemoryMib: context.memory.usedMib(replacedIds.filter((id) => context.workloads.has(id))),
    freeWorkloads: workloads,
    freeAddresses: addresses,
    addressRemedy: context.ledger.addresses.remedy,
  });
}

/**
 * Returns why this node cannot open one of the host ports of these requests, or an empty string if it can
 * open all of them.
 */
async function portRefusal(context: WorkloadContext, requests: readonly VmSpawnRequest[]): Promise<string> {
  const { reservedPorts } = context.options.node;
  try {
    await using _ports = await reservePorts(context, {
      ports: requests.flatMap((request) => parsePorts(request, reservedPorts)),
      published: requests.flatMap((request) => parsePublished(request)),
    });
    return "";
  } catch (error) {
    return reasonOf(error);
  }
}
