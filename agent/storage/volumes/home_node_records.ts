import {
  create,
  type DescMessage,
  equals,
  fromBinary,
  type MessageInitShape,
  type MessageShape,
  toBinary,
} from "@bufbuild/protobuf";
import {
  FailbackRecordSchema,
  type HomeFolder,
  type HomeFolderSchema,
  type HomeGroup,
  HomeGroupSchema,
  type HomeNode,
  HomeNodeSchema,
  type HomeRecord,
  HomeRecordSchema,
} from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import { DENIED_PREFIX, type StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";

const PREFIX = "home/";
const ASSIGNED_PREFIX = "app-home/";
const FAILBACK_PREFIX = "failback/";
/**
 * Key prefix of the records `moved-away/APP/GROUP`. Such a record says that an operator has moved a group of
 * replicas off the node on which they normally run (their home node), so they must not move back
 * automatically. The record names that node.
 */
const MOVED_PREFIX = "moved-away/";

/** An application's home node: the node on which the application runs as long as that node is healthy. */
export interface Home extends Pick<HomeNode, "node" | "nodeId" | "askedAtMs" | "replicas"> {
  application: string;
  /** Whether the node is no longer a member of the cluster. */
  isLost: boolean;
  /** The application's managed directories (host directories backed by volumes) on this node. */
  folders: HomeFolder[];
  groups: HomeGroup[];
}

/** A node's record of the managed directories that an application has on that node. */
export type ManagingNode = HomeRecord & Pick<Home, "application" | "nodeId" | "isLost">;

/**
 * A group of replicas and volumes that move together, and the node on which they normally run (their home
 * node).
 */
export interface GroupOfHome {
  home: Home;
  group: HomeGroup;
}

/**
 * The managed directories of an application that root has set up on this node. `askedAtMs` is the time of
 * root's request. The node with the latest request becomes the application's home node.
 */
export interface HomeNodeClaim {
  node: string;
  askedAtMs: number;
  folders: MessageInitShape<typeof HomeFolderSchema>[];
}

export interface HomeNodeRecordsOptions {
  nodeId: string;
  records: Pick<Records, "get" | "list" | "read" | "put" | "remove">;
}

/**
 * Accesses the records about the applications' home nodes. Each node writes only its own records of
 * directories and groups, so a former home node that comes back overwrites nothing.
 */
export class HomeNodeRecords {
  readonly #options: HomeNodeRecordsOptions;
  readonly #decoded = new WeakMap<StoredRecord, unknown>();
  readonly #writing = new Semaphore(1);

  constructor(options: HomeNodeRecordsOptions) {
    this.#options = options;
  }

  /** Returns the home node of an application, even if that node is lost. Returns undefined if it has none. */
  nodeOf(application: string): Home | undefined {
    return this.#homeOf(application, this.of(application));
  }

  /** Returns the home nodes of all applications, including lost nodes. */
  nodes(): Home[] {
    const managing = new Map(this.all().map((each) => [each.application, each]));
    const assigned = this.#options.records.list(ASSIGNED_PREFIX)
      .map(({ key }) => key.slice(ASSIGNED_PREFIX.length));
    return [...new Set([...managing.keys(), ...assigned])]
      .flatMap((application) => this.#homeOf(application, managing.get(application)) ?? []);
  }

  /** Returns the ids of the nodes that are the home node of some application, excluding lost nodes. */
  nodeIds(): Set<string> {
    return new Set(this.nodes().filter(({ isLost }) => !isLost).map(({ nodeId }) => nodeId));
  }

  /**
   * Returns the node that {@linkcode assign} has stored as an application's home node, on which the
   * application normally runs.
   */
  assigned(application: string): HomeNode | undefined {
    return this.#decode(this.#options.records.get(ASSIGNED_PREFIX + application), HomeNodeSchema);
  }

  /**
   * Stores the home node that a change of an application has chosen, or removes it if `home` is undefined.
   * The caller must hold the application's lock.
   */
  async assign(application: string, home: HomeNode | undefined): Promise<void> {
    const { records } = this.#options;
    const before = this.assigned(application);
    if (before && home ? equals(HomeNodeSchema, before, home) : before === home) return;
    const key: RecordKey = `${ASSIGNED_PREFIX}${application}`;
    await (home === undefined ? records.remove(key) : records.put(key, toBinary(HomeNodeSchema, home)));
  }

  /**
   * Returns the node that has an application's managed directories, even if that node is lost. Returns
   * undefined if there are none.
   */
  of(application: string): ManagingNode | undefined {
    const [best] = this.#ranked(`${application}@`);
    return best?.folders.length > 0 ? best : undefined;
  }

  /**
   * For each application that has managed directories, returns the node on which they are. The result
   * includes lost nodes.
   */
  all(): ManagingNode[] {
    return Array.from(
      Map.groupBy(this.#ranked(), ({ application }) => application).values(),
      ([best]) => best,
    )
      .filter(({ folders }) => folders.length > 0);
  }

  /**
   * Returns the nodes that still have mount points for an application's managed directories, although another
   * node has become the application's home node. Every access to those mount points fails.
   */
  former(): ManagingNode[] {
    return this.#ranked().filter(({ application, nodeId, folders, isLost }) =>
      !isLost && folders.length > 0 && this.of(application)?.nodeId !== nodeId
    );
  }

  /**
   * Returns the cluster member on which one of these volumes is mounted at a host path (a managed directory).
   * Returns undefined if there is none.
   */
  ofVolumes(names: readonly string[]): ManagingNode | undefined {
    return this.all().find((home) =>
      !home.isLost && home.folders.some(({ volume }) => names.includes(volume))
    );
  }

  /**
   * Returns the group of replicas and volumes that contains one of these volumes, among the groups that move
   * back together to their usual node (the home node). Returns undefined if there is no such group, or if
   * that node is lost.
   */
  groupWith(names: readonly string[]): GroupOfHome | undefined {
    const hasOne = ({ volumes }: HomeGroup) => volumes.some((name) => names.includes(name));
    for (const record of this.#options.records.list(FAILBACK_PREFIX)) {
      if (!this.#decode(record, FailbackRecordSchema)?.groups.some(hasOne)) continue;
      const home = this.nodeOf(record.key.slice(FAILBACK_PREFIX.length).split("@")[0]);
      const group = home?.groups.find(hasOne);
      if (home?.isLost === false && group !== undefined) return { home, group };
    }
  }

  /** Returns the applications for which this node has published a record of managed directories. */
  published(): string[] {
    return this.#ranked().filter(({ nodeId }) => nodeId === this.#options.nodeId).map((own) =>
      own.application
    );
  }

  /** Publishes an application's managed directories on this node. Writes only if something has changed. */
  publish(application: string, claim: HomeNodeClaim): Promise<void> {
    return this.#change(application, (own, others) => {
      const asked = create(HomeRecordSchema, claim);
      if (own?.askedAtMs === claim.askedAtMs) return { ...asked, rank: own.rank };
      // If several nodes claim to be the application's home node, the claim with the highest rank wins. The
      // rank is normally the time of the claim. If another claim's rank lies in the future, choose an even
      // higher one. Otherwise a node whose clock was far ahead would stay the home node.
      const future = others.map(({ rank }) => rank + 1).filter((rank) => rank > Date.now());
      return { ...asked, rank: Math.max(claim.askedAtMs, ...future) };
    });
  }

  /** Publishes that this node has no managed directories of an application. Idempotent. */
  withdraw(application: string): Promise<void> {
    return this.#change(application, (own, others) => {
      if (own === undefined || !others.some(({ rank, folders }) => rank < own.rank && folders.length > 0)) {
        return;
      }
      return { ...own, folders: [] };
    });
  }

  /** Deletes what nodes that were declared lost have published about the managed directories of an application. */
  async forgetLost(application: string): Promise<void> {
    for (const { nodeId, isLost } of this.#ranked(`${application}@`)) {
      if (isLost) await this.#options.records.remove(`${PREFIX}${application}@${nodeId}`);
    }
  }

  /** Stores the state of an application's failback, the automatic return of its services to this node. */
  async setGroups({ application, askedAtMs }: Home, groups: HomeGroup[]): Promise<void> {
    const { nodeId, records } = this.#options;
    const key: RecordKey = `${FAILBACK_PREFIX}${application}@${nodeId}`;
    const before = this.#decode(records.get(key), FailbackRecordSchema);
    const value = create(FailbackRecordSchema, { askedAtMs, groups });
    if (before !== undefined && equals(FailbackRecordSchema, before, value)) return;
    await records.put(key, toBinary(FailbackRecordSchema, value));
  }

  /**
   * Cleans up after applications that no longer have a home node to fail back to. Deletes this node's
   * failback records for them, and the records of replicas that an operator moved away from the home node.
   */
  async forgetGroups(homes: readonly Home[]): Promise<void> {
    const { nodeId, records } = this.#options;
    const housed = new Set(homes.map(({ application }) => application));
    for (const { key } of records.list(FAILBACK_PREFIX)) {
      const [application, writer] = key.slice(FAILBACK_PREFIX.length).split("@");
      if (writer !== nodeId || housed.has(application)) continue;
      for (const mark of records.list(`${MOVED_PREFIX}${application}/`)) await records.remove(mark.key);
      await records.remove(key);
    }
  }

  /**
   * Returns whether an operator has moved a group of replicas away from its home node, the node on which it
   * normally runs. Moves from before root last chose that home node do not count.
   */
  isMovedAway(moved: GroupOfHome): boolean {
    return this.#options.records.get(markKey(moved))?.value?.toHex() === markOf(moved.home).toHex();
  }

  /**
   * Sets or clears the record that an operator has moved a group of replicas off the application's home node,
   * where they normally run. While it is set, the replicas do not move back automatically.
   */
  async setMovedAway(moved: GroupOfHome, isMoved: boolean): Promise<void> {
    const { records } = this.#options;
    await (isMoved ? records.put(markKey(moved), markOf(moved.home)) : records.remove(markKey(moved)));
  }

  #homeOf(application: string, managing: ManagingNode | undefined): Home | undefined {
    const assigned = this.assigned(application);
    const found = managing ?? assigned;
    return found && {
      application,
      node: found.node,
      nodeId: found.nodeId,
      askedAtMs: found.askedAtMs,
      isLost: this.#options.records.get(DENIED_PREFIX + found.nodeId) !== undefined,
      replicas: assigned?.replicas ?? {},
      folders: managing?.folders ?? [],
      groups: this.#groupsOf(application, found),
    };
  }

  /**
   * Returns the groups of replicas and volumes that fail back together to an application's home node (the
   * node that it normally runs on). If the home node has changed, the groups with managed directories are
   * taken from the former home node's record. The application's services may no longer say which volumes
   * belong together.
   */
  #groupsOf(application: string, { nodeId, askedAtMs }: Pick<Home, "nodeId" | "askedAtMs">): HomeGroup[] {
    const { records } = this.#options;
    const prefix = `${FAILBACK_PREFIX}${application}@`;
    const own = this.#decode(records.get(prefix + nodeId), FailbackRecordSchema);
    if (own?.askedAtMs === askedAtMs) return own.groups;
    const [latest] = records.list(prefix).flatMap((record) =>
      this.#decode(record, FailbackRecordSchema) ?? []
    )
      .sort((a, b) => b.askedAtMs - a.askedAtMs);
    return (latest?.groups ?? []).filter(({ isCovered }) => isCovered)
      .map(({ name, volumes }) => create(HomeGroupSchema, { name, volumes, isCovered: true }));
  }

  #decode<S extends DescMessage>(record: StoredRecord | undefined, schema: S): MessageShape<S> | undefined {
    if (record === undefined) return undefined;
    if (!this.#decoded.has(record)) {
      this.#decoded.set(record, this.#options.records.read(record, (bytes) => fromBinary(schema, bytes)));
    }
    return this.#decoded.get(record) as MessageShape<S> | undefined;
  }

  async #change(
    application: string,
    next: (own: HomeRecord | undefined, others: ManagingNode[]) => HomeRecord | undefined,
  ): Promise<void> {
    using _turn = await this.#writing.acquire();
    const { nodeId, records } = this.#options;
    const key: RecordKey = `${PREFIX}${application}@${nodeId}`;
    const all = this.#ranked(`${application}@`);
    const own = all.find((each) => each.nodeId === nodeId);
    const value = next(own, all.filter((each) => each !== own));
    if (value === undefined) return await records.remove(key);
    if (own !== undefined && equals(HomeRecordSchema, own, value)) return;
    await records.put(key, toBinary(HomeRecordSchema, value));
  }

  /**
   * Returns the records in which nodes publish their managed directories, for the applications whose names
   * begin with `prefix`. The strongest claim to be the home node comes first.
   */
  #ranked(prefix = ""): ManagingNode[] {
    const { records } = this.#options;
    return records.list(PREFIX + prefix).flatMap((record) => {
      const value = this.#decode(record, HomeRecordSchema);
      const [application, nodeId] = record.key.slice(PREFIX.length).split("@");
      const isLost = records.get(DENIED_PREFIX + nodeId) !== undefined;
      return value === undefined ? [] : { ...value, application, nodeId, isLost };
    }).sort((a, b) => b.rank - a.rank);
  }
}

function markKey({ home, group }: GroupOfHome): RecordKey {
  return `${MOVED_PREFIX}${home.application}/${group.name}`;
}

function markOf({ nodeId, askedAtMs }: Home): Uint8Array {
  return new TextEncoder().encode(`${nodeId} ${askedAtMs}`);
}
