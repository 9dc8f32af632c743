import { create } from "@bufbuild/protobuf";
import type { Random } from "../../../gossip/mod.ts";
import {
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type VmSpawnResponse,
  VmSpawnResponseSchema,
} from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type PlaceRequest, PlaceRequestSchema } from "../../../proto/gen/hypercore/v1/peer_pb.ts";
import type { CreateOptions } from "../../../runtime/engine.ts";
import type { PullProgress } from "../../../runtime/image/mod.ts";
import { ExecStartError } from "../../../runtime/io/exec_error.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot, isUncertain, RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import type { NodeIdentity } from "../../trust/beacon/identity.ts";
import type { NodeBeacon } from "../../trust/beacon/node_beacon.ts";
import { signCommand } from "../../trust/beacon/signed_command.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { isForeign } from "../../cluster/core/tags.ts";
import type { SerfMember } from "../../cluster/state/serf_member.ts";
import type { StateFetcher } from "../../cluster/state/state_fetcher.ts";
import {
  type ImageNames,
  pinIfPrivileged,
  requireTrustedImage,
} from "../../storage/images/privileged_images.ts";
import type { PeerNetwork } from "../../cluster/peer/mod.ts";
import { type OnBehalf, onBehalfOf } from "../../rpc/principal.ts";
import type { Records } from "../../cluster/records/records.ts";
import { requiredRecords } from "../../cluster/secrets/requested_secrets.ts";
import type { WorkloadSecrets } from "../../cluster/secrets/workload_secrets.ts";
import { pinnedDirectories, pinnedHome } from "../../spec/directories.ts";
import { checkPinnedImage } from "../../spec/host/host_privileges.ts";
import { invalid } from "../../spec/invalid.ts";
import { checkClientDigest, parseSpawn } from "../../spec/mod.ts";
import { joinedWorkload } from "../../spec/namespaces.ts";
import type { ServiceGroups } from "../../spec/service_groups.ts";
import { requireNoExpiryTime } from "../../spec/ttl.ts";
import type { ClusterPolicies } from "./cluster_policies.ts";
import { chooseByDirectories } from "./directory_choice.ts";
import type { DirectoryRecords } from "./directory_records.ts";
import { creatableSources, nodesWithSources, type SurveyContext } from "./directory_survey.ts";
import type { LocalNode, LocalStart } from "./local_node.ts";
import type { Lock } from "../../cluster/state/locks.ts";
import { chooseByNetwork, withNetworkOwner } from "./network_choice.ts";
import { callWithGrace } from "./node_watch.ts";
import { type PlacementCandidate, placementCandidates } from "./offer_ranking.ts";
import { UpstreamNodes } from "./upstream_nodes.ts";
import { GroupCapacity, NO_IMAGE, plannedGroupMembers, Round, type RoundOptions } from "./round.ts";
import { type ScopeLimits, workloadDemand } from "./scope_limits.ts";
import type { Spreading } from "./spreading.ts";
import { addressesOf, type Uniqueness } from "./uniqueness.ts";
import { type VolumeNodes, withoutVolumes } from "./volume_nodes.ts";
import { WorkloadCounts } from "./workload_counts.ts";
import { owningApplication } from "../../spec/replica_name.ts";
import { requireClusterGrants } from "../../spec/grants.ts";

/**
 * Error codes after which a placement does not try another node, because the same error would occur on any
 * node.
 */
const FINAL: readonly RuntimeError["code"][] = [
  "invalid",
  "not-found",
  "unauthenticated",
  "canceled",
  "already-exists",
];

export interface PlacerOptions {
  nodeId: string;
  local: Pick<LocalNode, "offer" | "start">;
  manager: SurveyContext["manager"];
  core: Pick<ClusterCore, "nodes" | "isMember" | "list" | "find" | "unreachable">;
  membership: Pick<SerfMember, "ask" | "members">;
  network: Pick<PeerNetwork, "peer">;
  states: Pick<StateFetcher, "catchUp">;
  /** Keeps request ids, names, domains, volumes and ports unique in the cluster. */
  uniqueness: Uniqueness;
  limits: Pick<ScopeLimits, "check" | "reserve">;
  policies: Pick<ClusterPolicies, "judge">;
  imageRecords: ImageNames["imageRecords"];
  images: ImageNames["images"];
  records: Pick<Records, "get" | "list">;
  workloadSecrets: Pick<WorkloadSecrets, "check">;
  spreading: Pick<Spreading, "begin">;
  volumes: Pick<VolumeNodes, "withData" | "afterFailure" | "atHome" | "withCopies">;
  apps: ServiceGroups;
  folders: Pick<DirectoryRecords, "uses" | "lock" | "add">;
  /** Throws if a new workload mounts a volume that a deployment has not finished seeding. */
  checkMounts(request: VmSpawnRequest): void;
  /** Records in a node's reputation whether the node started the workload that it had offered to run. */
  beacon: Pick<NodeBeacon, "note">;
  random: Random;
  /** Signs the commands to other nodes. */
  identity: Pick<NodeIdentity, "nodeId" | "sign">;
  newId(): string;
}

export interface PlaceOptions extends LocalStart, OnBehalf {
  /** Ids of the nodes on which the workload must not be placed. */
  exclude?: ReadonlySet<string>;
  /** Id of the target node; by default, any node is allowed. */
  to?: string;
  /**
   * Id of the node on which the old replica was stopped to make way for this one. That node is preferred over
   * otherwise similar nodes.
   */
  previousNodeId?: string;
  /** Called with the id of each node before the node receives the request to start the workload. */
  onTry?: (nodeId: string) => void;
  /** In a move: the spawn requests of the other group members. The node must have capacity for them too. */
  groupMemberRequests?: readonly VmSpawnRequest[];
  /**
   * Whether the start is a step of a move, which waits for a node that is silent for a few seconds. Other
   * placements give up sooner, because their workload is not running anywhere.
   */
  isMove?: boolean;
}

/** Result of a placement: the selected node, and the response for the client. */
export interface Placed {
  nodeId: string;
  response: VmSpawnResponse;
}

/** The nodes on which a workload may start. */
export interface Eligibility {
  /**
   * The spawn request as nodes receive it, with its policy embedded. Volumes that have yet to be moved or
   * failed over are left out.
   */
  request: VmSpawnRequest;
  /**
   * Excludes a node from running the workload. `reason` appears in the error message if no eligible node is
   * left.
   */
  refuse(nodeId: string, reason: string): void;
  /**
   * Returns the ids of the remaining eligible nodes. If there are none, throws the error of a failed
   * placement.
   */
  nodeIds(): string[];
  /** Returns how strongly the placement policies prefer a node. Higher is better. */
  preferenceOf: (nodeId: string) => number;
}

/**
 * Places workloads: asks the most promising nodes for offers to run a workload, ranks the offers, and tries
 * the nodes in order of preference until one starts the workload.
 */
export class Placer {
  readonly #options: PlacerOptions;
  readonly #counts = new WorkloadCounts();

  constructor(options: PlacerOptions) {
    this.#options = options;
  }

  /**
   * Handles a client's spawn request. The request id is an idempotency key: a repeated request returns the
   * result of the first one. `isScheduled` marks a scheduled run, whose image digest was set by the agent
   * rather than a client. Throws `RuntimeError`.
   */
  async spawn(
    given: VmSpawnRequest,
    { isScheduled, ...options }: CreateOptions & OnBehalf & { isScheduled?: boolean } = {},
  ): Promise<VmSpawnResponse> {
    const { uniqueness, limits, images, imageRecords, newId } = this.#options;
    const { requestId, dryRun } = given;
    if (given.replica !== undefined) throw invalid("replica", "", "only applications have replicas");
    if (given.homeTie !== undefined) throw invalid("home_tie", "", "only applications have a home node");
    if (given.job?.application) {
      throw invalid("job", given.job.application, "only AppService.Run sets its application");
    }
    if (given.job?.pool) throw invalid("job", given.job.pool, "only a pool starts its members");
    if (given.job?.borrowedVolumes.length && !isScheduled) {
      throw invalid("job", given.job.borrowedVolumes[0], "only a schedule borrows volumes");
    }
    requireClusterGrants(given);
    // Parse the request first, so that an invalid request fails before any node is chosen.
    const spec = parseSpawn(given, { nodeName: given.node, reservedPorts: new Set() });
    if (!isScheduled) checkClientDigest(given);
    await requireTrustedImage(given, { images, imageRecords });
    await this.#options.workloadSecrets.check(spec.secrets, options.signal);
    const request = withNetworkOwner(this.#withLoadedImage(requireNoExpiryTime(given)), this.#options.core);
    this.#options.checkMounts(request);
    const demand = workloadDemand(request, `spawn "${request.name}"`);
    if (dryRun) {
      limits.check(demand);
      await uniqueness.check(spec);
      return (await this.choose(request, options)).response;
    }
    const id = requestId === "" ? newId() : idOf(requestId);
    const locks: Lock[] = [];
    try {
      if (requestId !== "") {
        const lock = await uniqueness.request(id, options.signal);
        if (!("kind" in lock)) return lock;
        locks.push(lock);
      }
      for await (const lock of uniqueness.lockAll(addressesOf(spec), id, options.signal)) locks.push(lock);
      const pinned = await pinIfPrivileged(request, { images, imageRecords, signal: options.signal });
      await using _reserved = await limits.reserve({ ...demand, id }, options.signal);
      const { nodeId, response } = await this.place(pinned, { ...options, id });
      if (nodeId !== this.#options.nodeId) await this.#options.states.catchUp(nodeId);
      // Release the locks on the workload's name, domains, volumes and ports without waiting. A late release
      // is harmless, because the locks only keep conflicting workloads from being spawned.
      for (const lock of locks) void lock.release(nodeId);
      if (!given.isListed && !isScheduled && Object.keys(given.labels).length > 0) {
        response.warnings.push(
          "The Docker socket does not show this workload or its labels, because a scoped token has spawned it.",
        );
      }
      return response;
    } catch (error) {
      await Promise.all(locks.map((lock) => lock.release()));
      throw error;
    }
  }

  /** Pins the request to the image's digest if the image was loaded onto a node instead of pulled from a registry. */
  #withLoadedImage(request: VmSpawnRequest): VmSpawnRequest {
    if (request.imageDigest !== "" || request.imageRef.includes("@")) return request;
    const imageDigest = this.#options.imageRecords.resolve(request.imageRef);
    return imageDigest === undefined ? request : create(VmSpawnRequestSchema, { ...request, imageDigest });
  }

  /** Selects a node for the workload, but does not start the workload. */
  async choose(
    request: VmSpawnRequest,
    options: Pick<RoundOptions, "signal" | "exclude" | "to" | "isFollowing"> = {},
  ): Promise<Placed> {
    const { nodes, reason } = await this.#candidates(request, options);
    const round = await this.#round(request, { ...options, nodes });
    const nodeId = await round.next().catch((error) => {
      throw withReason(error, reason);
    });
    return {
      nodeId,
      response: create(VmSpawnResponseSchema, {
        node: round.nameOf(nodeId),
        offer: round.offers.get(nodeId),
      }),
    };
  }

  /**
   * Returns the nodes that a workload's data, constraints and policies allow. Throws if the location of its
   * data rules out every node.
   */
  async eligibility(
    request: VmSpawnRequest,
    options: Pick<RoundOptions, "signal" | "to" | "id" | "exclude" | "lostNodeId" | "dataFrom">,
  ): Promise<Eligibility> {
    // Consider all nodes, and not only the application's usual node (its home node). The home node may have
    // capacity for each replica alone, but not for all replicas together.
    const { nodes, reason } = await this.#candidates(request, { ...options, ignoresHomeNode: true });
    const round = await this.#round(request, { ...options, nodes });
    return {
      request: (options.dataFrom ?? options.lostNodeId) === undefined
        ? round.request
        : withoutVolumes(round.request),
      refuse: (nodeId, refusal) => round.failed(nodeId, new Error(refusal)),
      preferenceOf: (nodeId) => round.preferenceOf(nodeId),
      nodeIds() {
        try {
          return round.eligible();
        } catch (error) {
          throw withReason(error, reason);
        }
      },
    };
  }

  /** Starts the workload on the best node that accepts it. If no node does, throws an error with the reasons of all nodes. */
  async place(given: VmSpawnRequest, options: PlaceOptions): Promise<Placed> {
    checkPinnedImage(given);
    const request = withNetworkOwner(given, this.#options.core);
    if (options.isReturning && options.to !== undefined) {
      // The workload is returning to its former node. Do not ask that node whether it would accept the
      // workload, because a cordoned node always declines. The node still checks the policy when it starts
      // the workload.
      const judged = await this.#options.policies.judge(request, { id: options.id });
      return { nodeId: options.to, response: await this.#start(options.to, judged.request, options) };
    }
    await using directoryLock = pinnedDirectories(request).length === 0
      ? undefined
      : await this.#options.folders.lock(request, options.signal);
    // Spread a replica over the nodes only if its node is still free to choose. It is not if the replica
    // bind-mounts host directories with data, belongs to a global service, or joins another replica's network
    // namespace.
    const isFree = directoryLock === undefined && !request.replica?.isGlobal &&
      joinedWorkload(request) === undefined;
    using spread = isFree ? this.#options.spreading.begin(request, options.id) : undefined;
    using counts = isFree ? this.#counts.begin() : undefined;
    return await this.#placeOnCandidates(request, { ...options, spread, counts, directoryLock });
  }

  async #placeOnCandidates(
    request: VmSpawnRequest,
    options: PlaceOptions & Pick<RoundOptions, "spread" | "counts"> & { directoryLock?: AsyncDisposable },
  ): Promise<Placed> {
    const { nodes, reason, hasOthers } = await this.#candidates(request, options);
    const round = await this.#round(request, { ...options, nodes, isSure: true, isPatient: options.isMove });
    const { groupMemberRequests, to, signal } = options;
    const hasChoice = nodes.length > 1 && to === undefined;
    const capacity = new GroupCapacity(round, {
      companions: groupMemberRequests ?? (hasChoice ? plannedGroupMembers(request, this.#options.apps) : []),
      isRequired: groupMemberRequests !== undefined,
      offer: async (each, to) => (await this.choose(each, { to, isFollowing: true, signal })).response.offer,
      signal,
    });
    try {
      return await this.#tryNodes(round, { ...options, capacity });
    } catch (error) {
      options.signal?.throwIfAborted();
      const isOnce = request.job !== undefined || options.directoryLock !== undefined;
      if (!hasOthers || isOnce || (isFinal(error) && !lacksImage(error))) throw withReason(error, reason);
      // If the preferred nodes fail, try the other nodes. A service must not stay down because its preferred
      // node accepts the workload but then cannot start it.
      const exclude = new Set([...options.exclude ?? [], ...nodes.map(({ id }) => id)]);
      return await this.#placeOnCandidates(request, { ...options, exclude }).catch(() => {
        options.signal?.throwIfAborted();
        throw error;
      });
    }
  }

  async #tryNodes(
    round: Round,
    { capacity, directoryLock, ...options }: PlaceOptions & {
      capacity: GroupCapacity;
      directoryLock?: AsyncDisposable;
    },
  ): Promise<Placed> {
    const { request } = round;
    for (;;) {
      const nodeId = await capacity.next();
      options.onTry?.(nodeId);
      const use = directoryLock === undefined
        ? undefined
        : await this.#options.folders.add(request, { id: nodeId, name: round.nameOf(nodeId) });
      // The node that was chosen for the host directories is now stored, so concurrent placements will choose
      // the same node. Release the lock before starting the workload, which can take minutes.
      await directoryLock?.[Symbol.asyncDispose]();
      let response: VmSpawnResponse;
      try {
        response = await this.#start(nodeId, request, { ...options, ...round.conditions });
      } catch (error) {
        options.signal?.throwIfAborted();
        if (round.handleLimitRejection(nodeId, error)) continue;
        // If the node may have started the workload, do not try another node. A job must not run twice, and a
        // workload with bind-mounted host directories may already have written data there.
        const isOnce = request.job !== undefined || use !== undefined;
        if (isOnce && nodeId !== this.#options.nodeId && isUncertain(error)) throw error;
        await use?.undo();
        if (round.isAlone || (isFinal(error) && !await round.onlyWithImage(error))) throw error;
        // Do not lower the node's reputation if the start failed for lack of capacity or of the image. By
        // agreeing to run a workload, a node neither reserves resources nor promises that it can pull the
        // image.
        const isExcused = error instanceof RuntimeError && ["exhausted", ...NO_IMAGE].includes(error.code);
        if (!isExcused) this.#options.beacon.note(nodeId, "spawn-broken");
        round.failed(nodeId, error);
        await round.askMany();
        continue;
      }
      round.chosen(nodeId);
      this.#options.beacon.note(nodeId, "spawn-kept");
      await use?.confirm();
      return { nodeId, response };
    }
  }

  /**
   * Returns the nodes on which a workload would find its data. If its bind-mounted host directories allow
   * only one node, `reason` says why. `hasOthers` is set if only the preferred nodes are returned, and other
   * nodes would do too.
   */
  async #candidates(
    request: VmSpawnRequest,
    options: RoundOptions & { ignoresHomeNode?: boolean },
  ): Promise<{ nodes: readonly PlacementCandidate[]; reason?: string; hasOthers?: boolean }> {
    const { core, apps, volumes, folders } = this.#options;
    const candidates = placementCandidates(core, request).filter(({ id }) => !options.exclude?.has(id));
    const others = options.isFollowing
      ? candidates
      : chooseByNetwork(request, { candidates, core, apps, folders });
    const all = options.isFollowing || options.dataFrom !== undefined
      ? others
      : options.lostNodeId !== undefined
      ? volumes.afterFailure(request, others)
      : volumes.withData(request, others);
    const choice = pinnedDirectories(request).length > 0
      ? chooseByDirectories(request, { uses: folders.uses(), candidates: all, to: options.to })
      : undefined;
    const reason = choice?.reason;
    const allowed = await this.#withSources(request, { ...options, nodes: choice?.allowed ?? all });
    const tiers = [
      choice?.preferred ?? [],
      options.ignoresHomeNode ? [] : volumes.atHome(request, all),
      ...options.dataFrom === undefined ? [] : volumes.withCopies(request, all),
    ];
    // Services that share volumes must run on the same node, which the first of them to start determines. So
    // if any service in this replica's group bind-mounts directories of a particular node, prefer that node.
    const group = request.replica === undefined ? [] : apps.groupOf(request.replica).services;
    const homeNodeName = group.map(({ template }) => pinnedHome(template)).find(Boolean);
    const home = allowed.filter(({ name }) => name === homeNodeName);
    const preferred = [home, ...tiers].map((tier) => tier.filter((node) => allowed.includes(node))).filter((
      tier,
    ) => tier.length > 0);
    if (preferred.length === 0 || allowed.length === 1 || options.to !== undefined) {
      return { nodes: allowed, reason };
    }
    for (const nodes of preferred) {
      const probe = await this.#round(request, { ...options, nodes });
      if (await probe.next().then(() => true, () => false)) {
        return { nodes, hasOthers: nodes.length < allowed.length };
      }
    }
    return { nodes: allowed };
  }

  /**
   * Prefers the nodes on which a request's bind mount sources already exist. If an eligible node has them,
   * filters out the nodes that would create them empty.
   */
  async #withSources(
    request: VmSpawnRequest,
    options: RoundOptions & { nodes: readonly PlacementCandidate[] },
  ): Promise<readonly PlacementCandidate[]> {
    const { nodes, to, signal } = options;
    const paths = creatableSources(request);
    if (paths.length === 0 || nodes.length < 2 || to !== undefined || request.onePerNode) return nodes;
    const nodeIds = (await this.#round(request, options)).eligible();
    const best = await nodesWithSources(this.#options, {
      paths,
      application: owningApplication(request),
      nodeIds,
      signal,
    });
    return nodes.filter(({ id }) => best.includes(id) || !nodeIds.includes(id));
  }

  async #round(
    request: VmSpawnRequest,
    { nodes: all, ...options }: RoundOptions & { nodes: readonly PlacementCandidate[] },
  ): Promise<Round> {
    const { nodeId, local, membership, network, random, policies } = this.#options;
    const isAlone = all.length === 1 && all[0].id === nodeId;
    const candidates = options.to === undefined ? all : all.filter(({ id }) => id === options.to);
    // If this node is the only candidate, skip the policy here. It is evaluated anyway when the node admits
    // the workload.
    const judged = isAlone ? { request } : await policies.judge(request, { id: options.id });
    const context = { nodeId, local, membership, network, random };
    return new Round(context, judged, { ...options, candidates, isAlone });
  }

  /**
   * Starts a workload on the node `to`, even if that node is cordoned. Used to return a workload after a
   * failed move, or to start it where its group's volumes have moved.
   */
  async putBack(request: VmSpawnRequest, options: PlaceOptions & { to: string }): Promise<void> {
    await this.#start(options.to, request, { ...options, isReturning: true });
  }

  #start(nodeId: string, request: VmSpawnRequest, options: PlaceOptions): Promise<VmSpawnResponse> {
    const { local, membership, core } = this.#options;
    if (nodeId === this.#options.nodeId) return local.start(request, options);
    const member = membership.members().get(nodeId);
    if (member === undefined) {
      throw cannot(`reach node "${nodeId}"`, "unavailable", "it is no longer a member");
    }
    if (isForeign(member)) return new UpstreamNodes(membership).spawn(member, request, options.signal);
    if (!options.isMove) return this.#startByCall(nodeId, request, options);
    return callWithGrace((call) => this.#startByCall(nodeId, request, { ...options, ...call }), {
      core,
      node: member,
      signal: options.signal,
    });
  }

  /**
   * Starts a workload on another node by RPC. There, peer_service.ts passes the call to {@linkcode
   * LocalNode.start}.
   */
  async #startByCall(
    nodeId: string,
    request: VmSpawnRequest,
    options: PlaceOptions & { headers?: Record<string, string> },
  ): Promise<VmSpawnResponse> {
    const { network, identity, records } = this.#options;
    const { id, generation = 1 } = options;
    const command = { call: "PeerService/Place", id, generation, to: nodeId } as const;
    const given = placeRequest(request, {
      ...options,
      records: requiredRecords(request, records),
    });
    // Use a separate signal, because the Connect library leaks its abort listener if a stream is not read to
    // its end.
    using scope = new AbortScope([options.signal]);
    const stream = network.peer(nodeId).place(given, {
      signal: scope.signal,
      timeoutMs: 0,
      headers: {
        ...options.headers,
        ...onBehalfOf(options.by),
        ...signCommand(identity, command, Date.now()),
      },
    });
    for await (const { event } of stream) {
      if (event.case === "pull") options.onPull?.(progress(event.value));
      if (event.case === "step") options.onStep?.(event.value);
      if (event.case === "result") return event.value;
    }
    throw cannot(`start workload "${options.id}"`, "unavailable", "the node's response ended early");
  }
}

/**
 * Appends `reason`, which says why no other node was tried, to a placement error. Leaves errors unchanged
 * that would occur on any node.
 */
function withReason(error: unknown, reason: string | undefined): unknown {
  if (reason === undefined || !(error instanceof RuntimeError) || isFinal(error)) return error;
  return wrapError(error, error.code, { suffix: `; ${reason}` });
}

function lacksImage(error: unknown): boolean {
  return error instanceof RuntimeError && NO_IMAGE.includes(error.code);
}

function isFinal(error: unknown): boolean {
  return error instanceof ExecStartError || (error instanceof RuntimeError && FINAL.includes(error.code));
}

/** Derives a workload's id from a request id. The result is the same on every node. */
function idOf(requestId: string): string {
  return sha256Hex(`hypercore request\n${requestId}`).slice(0, 12);
}

function placeRequest(
  request: VmSpawnRequest,
  options: PlaceOptions & Pick<PlaceRequest, "records">,
): PlaceRequest {
  return create(PlaceRequestSchema, {
    request,
    id: options.id,
    generation: BigInt(options.generation ?? 1),
    createdAtMs: BigInt(options.createdAtMs ?? 0),
    restarts: options.restarts ?? 0,
    dataFrom: options.dataFrom ?? "",
    lostNodeId: options.lostNodeId,
    records: options.records,
    minUptimeMs: options.minUptimeMs,
    returning: options.isReturning,
    setMember: options.isSetMember,
    siblings: options.siblings,
    maxWorkloads: options.maxWorkloads,
    companions: [...options.companions ?? []],
  });
}

function progress(
  value: { digest: string; status: string; bytes: bigint; totalBytes: bigint; bytesPerSecond: bigint },
) {
  return {
    digest: value.digest,
    status: value.status as PullProgress["status"],
    bytes: Number(value.bytes),
    totalBytes: Number(value.totalBytes),
    bytesPerSecond: Number(value.bytesPerSecond),
  };
}
