import type { MessageInitShape } from "@bufbuild/protobuf";
import type { ServiceImpl } from "@connectrpc/connect";
import type { PeerService, PlaceRequest } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { SpawnEventSchema } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { SignedCalls } from "../../trust/beacon/signed_calls.ts";
import type { CoreDriver } from "../../cluster/state/core_driver.ts";
import type { Images } from "../../storage/images/images.ts";
import type { ClusterKeyring } from "../../cluster/members/cluster_keyring.ts";
import { callerOf } from "../../cluster/peer/mod.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { streamProgress } from "../../rpc/progress.ts";
import { parseImage } from "../../spec/mod.ts";
import { pullProgress } from "../../workloads/convert.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { WorkloadManager } from "../../workloads/manager.ts";
import type { Workload } from "../../workloads/workload.ts";
import type { VmSpawnRequest } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Evictions } from "./eviction.ts";
import type { LocalNode } from "./local_node.ts";
import type { Locks } from "../../cluster/state/locks.ts";
import type { ScopeLimits } from "./scope_limits.ts";

const ID = /^[0-9a-f]{12}$/;
/**
 * Maximum length of a text field in a distributed lock, in characters. Large enough for a key that contains
 * the longest domain name.
 */
const MAX_LOCK_TEXT = 512;
/** Maximum lease time of a distributed lock, in milliseconds. */
const MAX_LEASE_MS = 60_000;

export interface PeerServiceOptions {
  core: ClusterCore;
  manager: WorkloadManager;
  currentRequest(workload: Workload): Promise<VmSpawnRequest>;
  evictions: Evictions;
  driver: Pick<CoreDriver, "input">;
  signedCalls: Pick<SignedCalls, "require">;
  local: LocalNode;
  images: Pick<Images, "ensure">;
  locks: Pick<Locks, "handle">;
  limits: Pick<ScopeLimits, "reservations">;
  records: Pick<RecordStore, "merge">;
  recordSync: Pick<RecordSync, "require">;
  /** The cluster's encryption keys. Absent in a cluster without enrolment. */
  keyring: ClusterKeyring | undefined;
}

/** Returns the service for calls from authenticated members. It never forwards a call to a third node. */
export function peerService(options: PeerServiceOptions): ServiceImpl<typeof PeerService> {
  const { core, local, manager, signedCalls } = options;
  return {
    fetchState: ({ incarnation, version }) => {
      options.driver.input((nowMs) => core.knownAs(nowMs, incarnation));
      return core.ownUpdate(incarnation === 0n ? undefined : { incarnation, version });
    },
    async *fetchStates() {
      yield* core.updates();
    },
    offer: (request) => local.offer(request),
    preview: (request) => manager.preview(request),
    async *place(request, context) {
      const { id, generation, records } = request;
      signedCalls.require({ call: "PeerService/Place", id, generation: Number(generation) }, context);
      await options.recordSync.require(callerOf(context).nodeId, records, context.signal);
      yield* place(local, request, context.signal);
    },
    async standBy({ request, id }, context) {
      signedCalls.require({ call: "PeerService/StandBy", id, generation: 0 }, context);
      if (request === undefined || !ID.test(id)) {
        throw cannot(`check replica "${id.slice(0, 40)}"`, "invalid", "no request, or no id");
      }
      await local.checkReplacement(request, context.signal);
      return {};
    },
    async readFootprint({ id }, { signal }) {
      const { areFilesUnchanged, peers } = await manager.footprint(id, signal);
      return { areFilesUnchanged, peers, arePeersKnown: peers !== undefined };
    },
    async fetchImage({ imageRef, imageDigest }, { signal }) {
      await options.images.ensure(parseImage(imageRef), { digest: imageDigest || undefined, signal });
      return {};
    },
    async evict(request, context) {
      const { id, generation } = request;
      signedCalls.require({ call: "PeerService/Evict", id, generation: Number(generation) }, context);
      await options.evictions.evict({ ...request, replaced: request.reason || undefined });
      return { stopped: core.isStopped(id) };
    },
    checkInstance: ({ id }) => ({ presence: options.evictions.presenceOf(id) }),
    async syncRoutes({ nodeId }) {
      await options.evictions.syncRoutes(nodeId);
      return {};
    },
    async fetchRequest({ id }) {
      const workload = manager.list().find((each) => each.id === id);
      if (workload === undefined) {
        const action = `find the configuration of workload "${id.slice(0, 40)}"`;
        throw cannot(action, "not-found", "it is not on this node");
      }
      return { request: await options.currentRequest(workload) };
    },
    async installKeys({ keys, records }) {
      if (options.keyring === undefined || keys === undefined) {
        throw cannot("install keys", "precondition", "this node does not use join tokens");
      }
      await options.records.merge(records, { isVouched: true });
      await options.keyring.install(keys);
      // Fail if the received cluster keys are older than this node's. They were not installed, because a
      // revoked node may know them.
      if (options.keyring.supersedes(keys)) {
        throw cannot("install keys", "precondition", "this node has newer ones");
      }
      return {};
    },
    findSources: async ({ paths, application }) => ({ paths: await manager.findSources(paths, application) }),
    findListeners: async ({ ids }) => ({ ids: await manager.findListeners(ids) }),
    findDatabases: async ({ ids }) => ({ ids: await manager.findDatabaseServers(ids) }),
    checkNodes: ({ nodeIds }) => ({ unreachableNodeIds: core.unreachable(nodeIds) }),
    async cordon({ cordoned }) {
      await (cordoned ? local.cordon() : local.uncordon());
      return {};
    },
    listReservations({ scope, displacedIds }) {
      options.manager.removeUnclaimed(displacedIds);
      return { reservations: options.limits.reservations(scope) };
    },
    lock({ key, token, holder, leaseMs, nodeId }) {
      if ([key, token, holder, nodeId].some((text) => text.length > MAX_LOCK_TEXT)) {
        throw cannot(`grant lock "${key.slice(0, 40)}"`, "invalid", "a field is too long");
      }
      const request = { key, token, holder, leaseMs: Math.min(leaseMs, MAX_LEASE_MS), nodeId };
      return options.locks.handle(request);
    },
  };
}

/** Starts a workload on this node, and yields its progress. */
async function* place(
  local: Pick<LocalNode, "start">,
  { request, id, generation, createdAtMs, restarts, ...options }: PlaceRequest,
  signal: AbortSignal,
): AsyncGenerator<MessageInitShape<typeof SpawnEventSchema>> {
  const { dataFrom, lostNodeId, minUptimeMs, returning, siblings, companions } = options;
  if (request === undefined || !ID.test(id)) {
    throw cannot(`place workload "${id.slice(0, 40)}"`, "invalid", "the request or a valid id is missing");
  }
  const placed = streamProgress((report) =>
    local.start(request, {
      id,
      generation: Number(generation),
      createdAtMs: Number(createdAtMs) || undefined,
      restarts,
      dataFrom: dataFrom === "" ? undefined : dataFrom,
      lostNodeId: lostNodeId || undefined,
      minUptimeMs,
      isReturning: returning,
      isSetMember: options.setMember,
      siblings,
      maxWorkloads: options.maxWorkloads,
      companions,
      signal,
      ...report,
    })
  );
  for await (const event of placed) {
    yield event.case === "pull"
      ? { event: { case: event.case, value: pullProgress(event.value) } }
      : { event };
  }
}
