import { isOneOf } from "../../../runtime/lib/one_of.ts";
import { type HomeGroup, HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { repeat } from "../../../runtime/lib/repeat.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { hasEnded } from "../../cluster/core/instances.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { isInSyncOn, isMirrored } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import type { GroupOfHome, Home } from "../../storage/volumes/home_node_records.ts";
import type { LocalNode } from "../placement/local_node.ts";
import { afterFailedMove, awaitedBy, type GroupObservation, observed, waitMs } from "./core/failback.ts";
import { type IdleTakeoverOptions, takeIdleVolumes } from "./idle_takeovers.ts";
import { type GroupLookup, HomeGroups } from "./core/home_groups.ts";
import { changeOf, type HomeServiceOptions } from "./home_service.ts";
import { MOVES_AT_ONCE } from "./mover.ts";
import type { PlannedShutdowns } from "./planned_shutdowns.ts";

/**
 * How often an application's home node (the node with its project directory) checks whether replicas and
 * volumes are due to fail back to it, in milliseconds.
 */
const POLL_MS = 1_000;
/**
 * Maximum length of the reason for a failed failback that the home node stores in its record, in characters.
 */
const MAX_REASON_LENGTH = 512;
/**
 * Delay between the agent's start and the first failback after a planned shutdown, in milliseconds. During
 * it, the other nodes learn that this node accepts workloads again.
 */
const SETTLE_MS = 10_000;
/**
 * How long after the agent's start its cluster records may be out of date, in milliseconds. During this time,
 * the records may show that volumes are on this node although they have failed over to another one.
 */
const STALE_MS = 60_000;

export interface FailbackOptions
  extends IdleTakeoverOptions, Pick<HomeServiceOptions, "locks" | "mover" | "note"> {
  /**
   * How long this node must be healthy again after its first failure before services fail back to it, in
   * milliseconds.
   */
  afterMs: number;
  core: Pick<ClusterCore, "reads" | "replicas" | "unreachable">;
  local: Pick<LocalNode, "isCordoned">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  apps: GroupLookup & HomeServiceOptions["apps"];
  shutdowns: Pick<PlannedShutdowns, "take" | "save">;
  log: Log;
}

/** The volumes and replicas that would have to move for a group of services to fail back to its home node. */
interface Away {
  volumes: readonly Register[];
  replicas: readonly ListedInstance[];
}

/**
 * A scheduled move of a group of replicas and volumes back to their home node (a failback). All conditions
 * are met, and the move only waits for its due time.
 */
interface Return {
  /**
   * When the failback is due, in monotonic milliseconds. `atMs` is the same time in milliseconds since the
   * epoch.
   */
  dueMs: number;
  atMs: number;
  /**
   * What delayed the last attempt to move the services back to this node, such as a running rollout or
   * backup. Empty if nothing delayed it.
   */
  awaited: string;
  move?: Promise<void>;
  /**
   * Set if moving the services back to their home node has failed. Holds their failback state, including that
   * failure.
   */
  failed?: HomeGroup;
}

/**
 * Moves replicas and volumes back to this node if it is their home node, following the rules in
 * `core/failback.ts`. The home node decides when, because it knows best how long it has been healthy. A
 * restart of the agent restarts that wait. The volumes' current primary sends them, in home_service.ts.
 */
export class Failback implements AsyncDisposable {
  readonly #options: FailbackOptions;
  readonly #closing = new AbortController();
  /** The scheduled failbacks, by the result of {@linkcode keyOf} for their group. */
  readonly #returns = new Map<string, Return>();
  /**
   * Keys of the groups of replicas and volumes that fail back to this node without the usual delay, because
   * its last shutdown was planned.
   */
  #planned = new Set<string>();
  /** When this agent started to handle failbacks, in monotonic milliseconds. */
  #startedMs = 0;
  #running: Promise<unknown> | undefined;

  constructor(options: FailbackOptions) {
    this.#options = options;
  }

  async start(): Promise<void> {
    this.#planned = new Set(await this.#options.shutdowns.take());
    this.#startedMs = performance.now();
    this.#running = Promise.all([
      this.#repeat(() => this.#reviewAll(), "cannot record a failback"),
      this.#repeat(
        () => takeIdleVolumes(this.#options, this.#closing.signal),
        "cannot take over volumes for a new home node",
      ),
    ]);
  }

  /**
   * Records that this machine is shutting down on purpose, so that its services and volumes fail back to it
   * without delay after the next boot. Those that are already on another node because of a failure keep the
   * usual delay.
   *
   * Call this before moving the workloads away, because that cordons the node. Never throws.
   */
  noteShutdown(): Promise<void> {
    const { nodeId, local, shutdowns, volumeRecords: { homes } } = this.#options;
    const keys = homes.nodes().filter((home) => home.nodeId === nodeId).flatMap((home) =>
      home.groups.filter((group) =>
        !group.isAway || local.isCordoned || this.#planned.has(keyOf(group, home))
      )
        .map((group) => keyOf(group, home))
    );
    return shutdowns.save(keys);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#closing.abort();
    await this.#running;
    await Promise.all(this.#returns.values().map(({ move }) => move));
  }

  #repeat(work: () => Promise<void>, warning: string): Promise<void> {
    let logged: string | undefined;
    return repeat(async () => {
      const reason = await work().then(() => undefined, reasonOf);
      if (reason !== undefined && reason !== logged) this.#options.log.warn(warning, { reason });
      logged = reason;
    }, { everyMs: POLL_MS, signal: this.#closing.signal }).ended;
  }

  async #reviewAll(): Promise<void> {
    const { nodeId, core, apps, volumeRecords, volumeRecords: { homes } } = this.#options;
    const all = homes.nodes();
    await homes.forgetGroups(all);
    const own = all.filter((home) => home.nodeId === nodeId);
    const keys = new Set<string>();
    const registers = own.length === 0 ? [] : volumeRecords.registers().filter(({ holder }) => holder !== "");
    const present = new HomeGroups(apps, registers.map(({ name }) => name));
    const elsewhere = Map.groupBy(registers.filter(({ holder }) => holder !== nodeId), ({ name }) => name);
    for (const home of own) {
      const replicas = Map.groupBy(
        core.replicas(home.application).filter((each) => each.nodeId !== nodeId && !hasEnded(each.workload)),
        ({ workload }) => workload.sourceRequest!.replica!.slotId,
      );
      const groups: HomeGroup[] = [];
      for (const before of present.of(home, Date.now())) {
        const group = this.#review(
          { home, group: before },
          {
            volumes: before.volumes.flatMap((name) => elsewhere.get(name) ?? []),
            replicas: before.slotIds.flatMap((id) => replicas.get(id) ?? []),
          },
        );
        // If the services are on their home node again, forget that an operator had moved them away. They can
        // return without an operator, for example if the node to which they were moved has failed.
        if (before.isAway && !group.isAway) await homes.setMovedAway({ home, group }, false);
        groups.push(group);
        keys.add(keyOf(group, home));
      }
      await homes.setGroups(home, groups);
    }
    for (const [key, { move }] of this.#returns) if (!keys.has(key) && !move) this.#returns.delete(key);
  }

  /**
   * Checks whether a group of replicas and volumes can fail back to its home node, which is this node. Starts
   * the move if it is due, and returns the group's updated failback state.
   */
  #review({ home, group: before }: GroupOfHome, away: Away): HomeGroup {
    const key = keyOf(before, home);
    const { failed, move } = this.#returns.get(key) ?? {};
    if (failed !== undefined) this.#planned.delete(key);
    const seen = this.#observeGroup({ home, group: before }, away);
    const upMs = performance.now() - this.#startedMs;
    if (seen.isHome && move === undefined && upMs >= STALE_MS) this.#planned.delete(key);
    const group = observed(failed ?? before, seen, Date.now());
    if (move !== undefined) return group;
    const awaited = seen.isHome ? "" : awaitedBy(group, seen);
    if (failed !== undefined || awaited !== undefined) this.#returns.delete(key);
    if (awaited !== undefined) return { ...group, awaited, returnsAtMs: 0 };
    const { afterMs } = this.#options;
    const ms = seen.isPlanned ? Math.max(0, Math.min(SETTLE_MS, afterMs) - upMs) : waitMs(group, afterMs);
    const planned = this.#returns.getOrInsert(key, {
      dueMs: performance.now() + ms,
      atMs: Date.now() + ms,
      awaited: "",
    });
    if (performance.now() >= planned.dueMs && this.#movesInProgress() < MOVES_AT_ONCE) {
      const fetched = away.volumes.length > 0
        ? this.#fetchVolumes(away.volumes[0])
        : this.#fetchReplica({ home, group }, away.replicas.find(canReturn)!);
      planned.move = fetched.then(
        (awaited) => {
          planned.awaited = awaited;
          if (awaited === "") this.#returns.delete(key);
        },
        (error) =>
          void (planned.failed = afterFailedMove(group, reasonOf(error).slice(0, MAX_REASON_LENGTH))),
      ).finally(() => planned.move = undefined);
    }
    return { ...group, awaited: planned.awaited, returnsAtMs: planned.atMs };
  }

  #movesInProgress(): number {
    return this.#returns.values().filter(({ move }) => move !== undefined).toArray().length;
  }

  #observeGroup({ home, group }: GroupOfHome, { volumes, replicas }: Away): GroupObservation {
    const { nodeId, core, local, volumeRecords: { homes } } = this.#options;
    const unreachable = core.unreachable(volumes.map(({ holder }) => holder));
    return {
      isHome: (group.volumes.length > 0 ? volumes : replicas).length === 0,
      isMovedAway: homes.isMovedAway({ home, group }),
      isCordoned: local.isCordoned,
      isPlanned: this.#planned.has(keyOf(group, home)),
      isWell: core.reads.conditions(nodeId).length + unreachable.length === 0,
      isInSync: volumes.filter(isMirrored).every((each) => isInSyncOn(each, nodeId)),
      isIdle: !group.isCovered && !replicas.some(canReturn),
    };
  }

  /**
   * Moves a replica without volumes back to this node. Returns "" once it has moved, or else a description of
   * what the move must wait for.
   */
  async #fetchReplica({ home, group }: GroupOfHome, { workload }: ListedInstance): Promise<string> {
    const { mover, note } = this.#options;
    const awaited = await changeOf(home.application, this.#options);
    if (awaited !== undefined) return awaited;
    const { node, application } = home;
    note(`replica "${group.name}" moves to node "${node}", the home node of "${application}"`, application);
    await Array.fromAsync(mover.move(workload.id, { to: home.nodeId, signal: this.#closing.signal }));
    return "";
  }

  /**
   * Asks a volume's primary to move it to this node, together with its workloads and their other volumes.
   * Returns "" once it has moved, or else a description of what the move must wait for.
   */
  async #fetchVolumes({ name: volume, holder }: Register): Promise<string> {
    const { network, recordSync } = this.#options;
    const { signal } = this.#closing;
    const { awaited } = await network.client(HomeService, holder).sendHome(
      { volume },
      { signal, timeoutMs: NO_TIMEOUT },
    );
    if (awaited === "") await recordSync.catchUpAll(holder);
    return awaited;
  }
}

/**
 * Returns the key under which the failback of a group of replicas and volumes is tracked. The key includes
 * the time at which the home node was chosen, so that choosing it again restarts the failback delay.
 */
function keyOf({ name }: HomeGroup, { application, askedAtMs }: Home): string {
  return `${application} ${name} ${askedAtMs}`;
}

/**
 * Returns whether a replica may be moved back to the node on which its application normally runs (its home
 * node). The replica must be running or asleep. A move restarts it, so its restart policy must not be "no".
 */
function canReturn({ isLive, workload: { status, sourceRequest } }: ListedInstance): boolean {
  return isLive && isOneOf(status, ["running", "sleeping"]) && sourceRequest!.restart !== "no";
}
