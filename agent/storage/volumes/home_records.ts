import { create, equals, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  type HomeFolderSchema,
  type HomeGroup,
  HomeGroupSchema,
  type HomeRecord,
  HomeRecordSchema,
} from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { DENIED_PREFIX, type StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";

const PREFIX = "home/";
/** The record `moved-away/VOLUME` names the home from which an operator has moved that volume. */
const MOVED_PREFIX = "moved-away/";

/** A node on which root has covered folders of an application. */
export interface Home extends HomeRecord {
  application: string;
  nodeId: string;
  /** Whether the node is no member any more. */
  isLost: boolean;
}

/** What root has agreed to on this node. A new `askedAtMs` makes it the home, unless root has asked later on another node. */
export interface HomeClaim {
  node: string;
  askedAtMs: number;
  folders: MessageInitShape<typeof HomeFolderSchema>[];
}

export interface HomeRecordsOptions {
  nodeId: string;
  records: Pick<Records, "get" | "list" | "read" | "put" | "remove">;
}

/** The homes of applications. Each node writes only its own records, so a former home that returns overwrites nothing. */
export class HomeRecords {
  readonly #options: HomeRecordsOptions;
  readonly #decoded = new WeakMap<StoredRecord, HomeRecord | undefined>();
  readonly #writing = new Semaphore(1);

  constructor(options: HomeRecordsOptions) {
    this.#options = options;
  }

  /** Returns the home of an application, also a lost one; undefined if it has no covered folder. */
  of(application: string): Home | undefined {
    const [best] = this.#ranked(`${application}@`);
    return best?.folders.length > 0 ? best : undefined;
  }

  /** Returns the homes of all applications, also lost ones. */
  all(): Home[] {
    return Array.from(
      Map.groupBy(this.#ranked(), ({ application }) => application).values(),
      ([best]) => best,
    )
      .filter(({ folders }) => folders.length > 0);
  }

  /** Returns the members that still have failing mounts of an application whose home they no longer are. */
  former(): Home[] {
    return this.#ranked().filter(({ application, nodeId, folders, isLost }) =>
      !isLost && folders.length > 0 && this.of(application)?.nodeId !== nodeId
    );
  }

  /** Returns the member on which a folder of one of these volumes is covered; undefined if there is none. */
  ofVolumes(names: readonly string[]): Home | undefined {
    return this.all().find((home) =>
      !home.isLost && home.folders.some(({ volume }) => names.includes(volume))
    );
  }

  /** Like {@linkcode ofVolumes}, also for the volumes that move together with one that is covered. */
  groupWith(names: readonly string[]): { home: Home; group: HomeGroup } | undefined {
    return this.all().filter(({ isLost }) => !isLost).flatMap((home) =>
      home.groups.map((group) => ({ home, group }))
    )
      .find(({ group }) => group.volumes.some((name) => names.includes(name)));
  }

  /** Returns the applications for which this node has a record. */
  published(): string[] {
    return this.#ranked().filter(({ nodeId }) => nodeId === this.#options.nodeId).map((own) =>
      own.application
    );
  }

  /** Publishes the folders that are covered on this node. Writes only if something has changed. */
  publish(application: string, claim: HomeClaim): Promise<void> {
    return this.#change(application, (own, others) => {
      const asked = create(HomeRecordSchema, claim);
      if (own?.askedAtMs === claim.askedAtMs) return { ...asked, rank: own.rank, groups: own.groups };
      // A clock that was far ahead must not keep its node the home for good.
      const future = others.map(({ rank }) => rank + 1).filter((rank) => rank > Date.now());
      const groups = (this.of(application)?.groups ?? []).map(({ volumes }) =>
        create(HomeGroupSchema, { volumes })
      );
      return { ...asked, groups, rank: Math.max(claim.askedAtMs, ...future) };
    });
  }

  /** Publishes that this node has no covered folder of an application. Can be repeated. */
  withdraw(application: string): Promise<void> {
    return this.#change(application, (own, others) => {
      if (own === undefined || !others.some(({ rank, folders }) => rank < own.rank && folders.length > 0)) {
        return;
      }
      return { ...own, folders: [], groups: [] };
    });
  }

  /** Stores the state of an application's return to this node. */
  setGroups({ application, askedAtMs }: Home, groups: HomeGroup[]): Promise<void> {
    return this.#change(application, (own) => own?.askedAtMs === askedAtMs ? { ...own, groups } : own);
  }

  /** Reports whether an operator has moved a volume away from its home since root last asked for that home. */
  isMovedAway(volume: string, home: Home): boolean {
    return this.#options.records.get(MOVED_PREFIX + volume)?.value?.toHex() === markOf(home).toHex();
  }

  /** Sets {@linkcode isMovedAway} for those of these volumes that have a home. */
  async setMovedAway(volumes: readonly string[], isMoved: boolean): Promise<void> {
    const { records } = this.#options;
    for (const volume of volumes) {
      const home = this.ofVolumes([volume]);
      if (home !== undefined && isMoved) await records.put(MOVED_PREFIX + volume, markOf(home));
      else await records.remove(MOVED_PREFIX + volume);
    }
  }

  async #change(
    application: string,
    next: (own: HomeRecord | undefined, others: Home[]) => HomeRecord | undefined,
  ): Promise<void> {
    using _turn = await this.#writing.acquire();
    const { nodeId, records } = this.#options;
    const key = `${PREFIX}${application}@${nodeId}`;
    const all = this.#ranked(`${application}@`);
    const own = all.find((each) => each.nodeId === nodeId);
    const value = next(own, all.filter((each) => each !== own));
    if (value === undefined) return await records.remove(key);
    if (own !== undefined && equals(HomeRecordSchema, own, value)) return;
    await records.put(key, toBinary(HomeRecordSchema, value));
  }

  /** Returns the records whose names begin with `prefix`, the highest rank first. */
  #ranked(prefix = ""): Home[] {
    const { records } = this.#options;
    return records.list(PREFIX + prefix).flatMap((record) => {
      if (!this.#decoded.has(record)) {
        this.#decoded.set(record, records.read(record, (bytes) => fromBinary(HomeRecordSchema, bytes)));
      }
      const value = this.#decoded.get(record);
      const [application, nodeId] = record.key.slice(PREFIX.length).split("@");
      const isLost = records.get(DENIED_PREFIX + nodeId) !== undefined;
      return value === undefined ? [] : { ...value, application, nodeId, isLost };
    }).sort((a, b) => b.rank - a.rank);
  }
}

function markOf({ nodeId, askedAtMs }: Home): Uint8Array {
  return new TextEncoder().encode(`${nodeId} ${askedAtMs}`);
}
