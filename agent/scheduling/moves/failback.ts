import { create } from "@bufbuild/protobuf";
import { type HomeGroup, HomeGroupSchema, HomeService } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { nextTick } from "../../../runtime/lib/ticks.ts";
import { NO_TIMEOUT } from "../../cluster/peer/client.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { RecordSync } from "../../cluster/records/record_sync.ts";
import type { ClusterCore } from "../../cluster/state/core/cluster_core.ts";
import { isOfGroup, type ServiceGroup } from "../../spec/service_groups.ts";
import { isInSyncOn, isMirrored } from "../../storage/volumes/core/mirroring.ts";
import type { Register } from "../../storage/volumes/core/register.ts";
import type { Home } from "../../storage/volumes/home_records.ts";
import type { LocalNode } from "../placement/local_node.ts";
import { afterFailedMove, awaitedBy, observed, waitMs, type Whereabouts } from "./core/failback.ts";
import { type IdleTakeoverOptions, takeIdleVolumes } from "./idle_takeovers.ts";

/** Interval at which the home looks for its volumes, milliseconds. */
const POLL_MS = 1_000;
/** Maximum length of the reason for a failed move in the home's record. */
const MAX_REASON_LENGTH = 512;

export interface FailbackOptions extends IdleTakeoverOptions {
  /** The wait after a first failure, milliseconds. */
  afterMs: number;
  core: Pick<ClusterCore, "reads" | "replicas" | "unreachable">;
  local: Pick<LocalNode, "isCordoned">;
  network: Pick<PeerNetwork, "client">;
  recordSync: Pick<RecordSync, "catchUpAll">;
  apps: { groupWith(application: string, volume: string): ServiceGroup | undefined };
  log: Log;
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
 * Brings back the volumes whose home this node is: the driver of `core/failback.ts`. The home decides, because it knows best for how long
 * it has been well; a new agent begins the wait anew. The holder does the move, in home_service.ts.
 */
export class Failback implements AsyncDisposable {
  readonly #options: FailbackOptions;
  readonly #closing = new AbortController();
  /** By {@linkcode keyOf}. */
  readonly #returns = new Map<string, Return>();
  #running: Promise<unknown> | undefined;

  constructor(options: FailbackOptions) {
    this.#options = options;
  }

  start(): void {
    this.#running = Promise.all([
      this.#repeat(() => this.#reviewAll(), "cannot record a failback"),
      this.#repeat(
        () => takeIdleVolumes(this.#options, this.#closing.signal),
        "cannot take over volumes for a new home",
      ),
    ]);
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
    const { nodeId, volumeRecords, volumeRecords: { homes } } = this.#options;
    const own = homes.all().filter((home) => home.nodeId === nodeId);
    const keys = new Set<string>();
    const registers = own.length === 0 ? [] : volumeRecords.registers().filter(({ holder }) => holder !== "");
    for (const home of own) {
      const groups: HomeGroup[] = [];
      for (const before of this.#groupsOf(home, registers)) {
        const group = this.#review(before, { home, registers });
        // For example after the failure of the node to which an operator had moved it.
        if (before.isAway && !group.isAway) await homes.setMovedAway(group.volumes, false);
        groups.push(group);
        keys.add(keyOf(group, home));
      }
      await homes.setGroups(home, groups);
    }
    for (const [key, { move }] of this.#returns) if (!keys.has(key) && !move) this.#returns.delete(key);
  }

  /** Returns the groups with covered folders. Volumes that no service has any more stay in their last group, as the next `up` needs. */
  #groupsOf(home: Home, registers: readonly Register[]): HomeGroup[] {
    const groups: HomeGroup[] = [];
    const names = registers.map(({ name }) => name);
    for (const { volume } of home.folders) {
      const hasIt = ({ volumes }: HomeGroup) => volumes.includes(volume);
      if (groups.some(hasIt) || !names.includes(volume)) continue;
      const known = home.groups.find(hasIt) ?? create(HomeGroupSchema);
      const present = this.#options.apps.groupWith(home.application, volume);
      const others = names.filter((name) =>
        present ? isOfGroup(name, present) : known.volumes.includes(name)
      );
      groups.push({ ...known, volumes: [...new Set([volume, ...others.sort()])] });
    }
    return groups;
  }

  /** Returns the present state of a group, and begins its move if that is due. */
  #review(before: HomeGroup, { home, registers }: { home: Home; registers: readonly Register[] }): HomeGroup {
    const key = keyOf(before, home);
    const { failed, move } = this.#returns.get(key) ?? {};
    const away = registers.filter(({ name, holder }) =>
      before.volumes.includes(name) && holder !== home.nodeId
    );
    const seen = this.#whereabouts(away, home);
    const group = observed(failed ?? before, seen, Date.now());
    if (move !== undefined) return group;
    const awaited = seen.isHome ? "" : awaitedBy(group, seen);
    if (failed !== undefined || awaited !== undefined) this.#returns.delete(key);
    if (awaited !== undefined) return { ...group, awaited, returnsAtMs: 0 };
    const ms = waitMs(group, this.#options.afterMs);
    const planned = this.#returns.getOrInsert(key, {
      dueMs: performance.now() + ms,
      atMs: Date.now() + ms,
      awaited: "",
    });
    if (performance.now() >= planned.dueMs) {
      planned.move = this.#fetch(away[0]).then(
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

  #whereabouts(away: readonly Register[], home: Home): Whereabouts {
    const { nodeId, core, local, volumeRecords: { homes } } = this.#options;
    return {
      isHome: away.length === 0,
      isMovedAway: away.some(({ name }) => homes.isMovedAway(name, home)),
      isCordoned: local.isCordoned,
      isWell:
        core.reads.conditions(nodeId).length + core.unreachable(away.map(({ holder }) => holder)).length ===
          0,
      isInSync: away.filter(isMirrored).every((each) => isInSyncOn(each, nodeId)),
    };
  }

  /** Has the holder move a volume's group here. Returns `SendHomeResponse.awaited`. */
  async #fetch({ name: volume, holder }: Register): Promise<string> {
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
function keyOf({ volumes: [first] }: HomeGroup, { askedAtMs }: Home): string {
  return `${first} ${askedAtMs}`;
}
