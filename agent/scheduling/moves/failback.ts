import { type HomeGroup, HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { nextTick } from "../../../runtime/lib/ticks.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { hasEnded } from "../../cluster/state/core/instances.ts";
import type { ListedInstance } from "../../cluster/state/core/reads.ts";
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

/** Interval at which the home looks for its groups, milliseconds. */
const POLL_MS = 1_000;
/** Maximum length of the reason for a failed move in the home's record. */
const MAX_REASON_LENGTH = 512;
/** Time after the agent's start before the first failback, in which the other nodes learn that it accepts workloads again; milliseconds. */
const SETTLE_MS = 10_000;
/** Time after the agent's start in which the records may still show a group at home that has failed over, milliseconds. */
const STALE_MS = 60_000;

export interface FailbackOptions
  extends IdleTakeoverOptions, Pick<HomeServiceOptions, "locks" | "mover" | "note"> {
  /** The wait after a first failure, milliseconds. */
  afterMs: number;
  core: Pick<ClusterCore, "reads" | "replicas" | "unreachable">;
  local: Pick<LocalNode, "isCordoned">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  apps: GroupLookup & HomeServiceOptions["apps"];
  shutdowns: Pick<PlannedShutdowns, "take" | "save">;
  log: Log;
}

/** The parts of a group that are on other nodes. */
interface Away {
  volumes: readonly Register[];
  replicas: readonly ListedInstance[];
}

/** The return of a group for which nothing but time is awaited. */
interface Return {
  /** By the monotonic clock, and since the epoch; milliseconds. */
  dueMs: number;
  atMs: number;
  /** What the holder has last been busy with. */
  awaited: string;
  move?: Promise<void>;
  /** The group after that move, if it has failed. */
  failed?: HomeGroup;
}

/**
 * Brings back the replicas and volumes whose home this node is: the driver of `core/failback.ts`. The home decides, because it knows best for how long
 * it has been well; a new agent begins the wait anew. Volumes are sent by their holder, in home_service.ts.
 */
export class Failback implements AsyncDisposable {
  readonly #options: FailbackOptions;
  readonly #closing = new AbortController();
  /** By {@linkcode keyOf}. */
  readonly #returns = new Map<string, Return>();
  /** Keys of the groups that fail back without a wait, because the last shutdown of this machine was planned. */
  #planned = new Set<string>();
  /** By the monotonic clock, milliseconds. */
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
   * Lets the groups that this shutdown sends away fail back at once after the next boot, and those that a drain has moved. A group that is
   * away after a failure keeps its wait. Call it before the hand-over, which cordons the node. Never throws.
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

  async #repeat(work: () => Promise<void>, warning: string): Promise<void> {
    const { log } = this.#options;
    let logged: string | undefined;
    while (await nextTick(POLL_MS, this.#closing.signal)) {
      const reason = await work().then(() => undefined, reasonOf);
      if (reason !== undefined && reason !== logged) log.warn(warning, { reason });
      logged = reason;
    }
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
        const group = this.#review({ home, group: before }, {
          volumes: before.volumes.flatMap((name) => elsewhere.get(name) ?? []),
          replicas: before.slotIds.flatMap((id) => replicas.get(id) ?? []),
        });
        // For example after the failure of the node to which an operator had moved it.
        if (before.isAway && !group.isAway) await homes.setMovedAway({ home, group }, false);
        groups.push(group);
        keys.add(keyOf(group, home));
      }
      await homes.setGroups(home, groups);
    }
    for (const [key, { move }] of this.#returns) if (!keys.has(key) && !move) this.#returns.delete(key);
  }

  /** Returns the present state of a group, and begins its move if that is due. */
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

  /** Moves a replica without volumes here. Returns what that has to wait for; empty once it has moved. */
  async #fetchReplica({ home, group }: GroupOfHome, { workload }: ListedInstance): Promise<string> {
    const { mover, note } = this.#options;
    const awaited = await changeOf(home.application, this.#options);
    if (awaited !== undefined) return awaited;
    note(`replica "${group.name}" moves to node "${home.node}", the home node of "${home.application}"`);
    await Array.fromAsync(mover.move(workload.id, { to: home.nodeId, signal: this.#closing.signal }));
    return "";
  }

  /** Has the holder move a volume's group here. Returns `SendHomeResponse.awaited`. */
  async #fetchVolumes({ name: volume, holder }: Register): Promise<string> {
    const { network, recordSync } = this.#options;
    const { signal } = this.#closing;
    const { awaited } = await network.client(HomeService, holder).sendHome({ volume }, {
      signal,
      timeoutMs: NO_TIMEOUT,
    });
    if (awaited === "") await recordSync.catchUpAll(holder);
    return awaited;
  }
}

/** A new request of root ends the wait. */
function keyOf({ name }: HomeGroup, { application, askedAtMs }: Home): string {
  return `${application} ${name} ${askedAtMs}`;
}

/** A move starts the replica anew, which the restart policy "no" rules out. */
function canReturn({ isLive, workload: { status, sourceRequest } }: ListedInstance): boolean {
  return isLive && ["running", "sleeping"].includes(status) && sourceRequest!.restart !== "no";
}
