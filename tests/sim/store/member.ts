import { Buffer } from "node:buffer";
import { create, toBinary } from "@bufbuild/protobuf";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import type { RecordDisk } from "../../../agent/cluster/records/record_file.ts";
import { recordService, RecordSync } from "../../../agent/cluster/records/record_sync.ts";
import type { RecordStore } from "../../../agent/cluster/records/records.ts";
import type { RecordAuthor } from "../../../agent/cluster/records/signing.ts";
import { memoryStore } from "../../../agent/cluster/records/testing.ts";
import { AppChanges } from "../../../agent/apps/changes/app_changes.ts";
import type { AppChangesOptions } from "../../../agent/apps/changes/types.ts";
import { AppGarbage } from "../../../agent/apps/store/app_garbage.ts";
import { AppStore } from "../../../agent/apps/store/app_store.ts";
import { BY_CLUSTER } from "../../../agent/apps/validation/token_changes.ts";
import { pulledVersion } from "../../../agent/apps/core/image_versions.ts";
import { revisionKey } from "../../../agent/cluster/core/revision_key.ts";
import { ImageChoice, type ImageChoiceOptions } from "../../../agent/apps/versions/image_choice.ts";
import { ImageVersionRecords } from "../../../agent/apps/versions/image_version_records.ts";
import { recordAuthor } from "../../../agent/trust/beacon/signatures.ts";
import { memoryIdentity } from "../../../agent/trust/beacon/testing.ts";
import { newId } from "../../../agent/workloads/mod.ts";
import { seededRandom } from "../../../gossip/random.ts";
import {
  type Application,
  type AppRevision,
  AppRolloutSchema,
  ContentSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  ListVersionsRequestSchema,
  ListVersionsResponseSchema,
  RecordService,
} from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../support/fake.ts";
import type { Sample } from "./samples.ts";
import { HomeNodeRecords } from "../../../agent/storage/volumes/home_node_records.ts";
import type { RecordKey } from "../../../agent/cluster/records/core/kinds.ts";

/** A record file in memory, to which an append costs only its own size. */
export class PieceDisk implements RecordDisk {
  /** Bytes that were appended, and that compactions have written. */
  readonly written = { appended: 0, replaced: 0 };

  constructor(public pieces: Uint8Array[] = []) {}

  get size(): number {
    return this.pieces.reduce((sum, { length }) => sum + length, 0);
  }

  read(): Promise<Uint8Array | undefined> {
    return Promise.resolve(this.pieces.length === 0 ? undefined : new Uint8Array(Buffer.concat(this.pieces)));
  }

  append(bytes: Uint8Array): Promise<void> {
    this.pieces.push(bytes);
    this.written.appended += bytes.length;
    return Promise.resolve();
  }

  replace(pieces: Iterable<Uint8Array>): Promise<number> {
    this.pieces = [...pieces];
    this.written.replaced += this.size;
    return Promise.resolve(this.size);
  }

  setAside(): Promise<void> {
    return Promise.resolve();
  }
}

export interface StoreMemberOptions {
  /** Returns the simulated time, milliseconds since the epoch. */
  nowMs: () => number;
  disk?: PieceDisk;
  author?: RecordAuthor;
}

/** What a comparison of two members has transferred. */
export interface Transfer {
  /** Size of the requests and responses that list versions. */
  listedBytes: number;
  /** Size of the largest of these messages. */
  largestBytes: number;
  /** Number of records that were sent. */
  fetched: number;
}

/** A node's records and applications, with the product's code from a deployment to garbage collection. No replica runs. */
export class StoreMember {
  readonly apps: AppStore;
  readonly garbage: AppGarbage;
  readonly changes: AppChanges;
  readonly sync: RecordSync;
  /** Revisions that {@linkcode update} has written. */
  readonly #desired = new Map<string, AppRevision>();
  #peer: { member: StoreMember; transfer: Transfer; isUnsplit: boolean } | undefined;

  private constructor(readonly records: RecordStore, readonly options: Required<StoreMemberOptions>) {
    const { nowMs, author: { nodeId } } = options, log = silentLog;
    const store = this.apps = new AppStore(records);
    const locks = {
      take: () =>
        Promise.resolve({ kind: "granted" as const, describe() {}, release: () => Promise.resolve() }),
    };
    const core = { isStopped: () => false, replicas: () => [], nodes: () => [], hasMajority: true };
    this.garbage = new AppGarbage({ nodeId, store, locks, core, nowMs, log });
    this.changes = new AppChanges(fake<AppChangesOptions>({
      urls: { arePublic: false, isPrivate: () => false },
      portAccess: { deploying: () => Promise.resolve() },
      store,
      garbage: this.garbage,
      limits: {
        refusal: () => undefined,
        check() {},
        reserve: () => Promise.resolve(new AsyncDisposableStack()),
      },
      locks,
      core,
      view: { liveNodes: () => [] },
      folders: { uses: () => [] },
      volumeRecords: {
        homes: new HomeNodeRecords({ nodeId, records }),
        declaredBy: () => [],
        holders: () => [],
        registers: () => [],
      },
      dataGuard: { check: ({ services, folders }) => Promise.resolve({ services, folders, warnings: [] }) },
      defaultCopies: () => 1,
      appVolumes: { of: () => () => [], used: () => [] },
      uniqueness: { lockAll: async function* () {} },
      imageChoice: new ImageChoice(fake<ImageChoiceOptions>({
        versions: new ImageVersionRecords(records),
        imageRecords: { get: () => undefined },
        images: { resolve: () => Promise.resolve(`sha256:${"1".repeat(64)}`) },
        nowMs,
      })),
      workloadSecrets: { check: () => Promise.resolve() },
      dataHistory: { check: () => [], note: () => Promise.resolve() },
      dataImages: { noteRemoval: () => Promise.resolve(), requireNamed: () => {}, leftStopped: () => [] },
      leftVolumes: { find: () => [] },
      preflight: {
        check: () =>
          Promise.resolve({
            plannedNodes: {},
            forcedOrders: {},
            sharedData: [],
            order: { singleWorkers: [], databases: [], sideBySide: [] },
            obstacles: new Map(),
            warnings: [],
          }),
        checkRebuilds: () => Promise.resolve([]),
      },
      nodeId,
      newId,
      nowMs,
    }));
    this.sync = new RecordSync({
      store: records,
      client: () => this.#client(),
      nodes: () => 2,
      send() {},
      steadyMs: nowMs,
      random: seededRandom(1),
      signal: new AbortController().signal,
      log,
    });
    // Members fetch all records, so none is encoded for gossip.
    records.onWritten = () => {};
  }

  static async open(options: StoreMemberOptions): Promise<StoreMember> {
    const { nowMs, disk = new PieceDisk(), author = recordAuthor(memoryIdentity()) } = options;
    return new StoreMember(await memoryStore({ disk, author, nowMs }), { nowMs, disk, author });
  }

  /** Writes records; one without a value is written and removed. */
  async write(samples: readonly Sample[]): Promise<void> {
    await Promise.all(samples.map(async ({ key, value, isSecret }) => {
      await this.records.put(key as RecordKey, value ?? new Uint8Array(), { isSecret });
      if (value === undefined) await this.records.remove(key);
    }));
  }

  /** Deploys an application, and completes its rollout. Returns the warnings of the plan. */
  async deploy(application: Application): Promise<string[]> {
    const { plan } = await this.changes.deploy(application);
    this.#desired.delete(application.name);
    await this.rollOut(application.name);
    return plan.warnings;
  }

  /**
   * Like {@linkcode deploy}, for a new image and a new last file of the first service. It derives the revision from the desired one
   * without the validation and the plan, which cost more than the store.
   */
  async update(name: string, { imageRef, data }: { imageRef: string; data: Uint8Array }): Promise<string[]> {
    const { apps, options: { nowMs } } = this, record = apps.record(name)!;
    const before = this.#desired.get(name) ?? apps.revisions.get(name, record.revision)!;
    const [first, ...others] = before.services, template = first.service.template;
    const content = create(ContentSchema, { digest: newId().padEnd(32, "0"), data });
    const file = { ...template.files.at(-1)!, record: `content/${name}/${content.digest}` };
    const service = {
      ...first.service,
      template: { ...template, imageRef, files: template.files.with(-1, file) },
    };
    const services = [{ ...first, service, replicaIds: first.replicaIds.map(newId) }, ...others];
    const value = { ...before, number: before.number + 1n, previous: record.revision, services };
    const revision = { key: revisionKey(Number(value.number), newId()), value };
    using room = await this.garbage.reserve(name, apps.revisions.growthOf(name, revision, [content]), {
      action: "deploy",
    });
    await apps.revisions.add(name, revision, [content]);
    await apps.putRecord(name, { ...record, revision: revision.key }, BY_CLUSTER);
    const pulled = pulledVersion(
      { imageRef, digest: template.imageDigest },
      { nowMs: nowMs(), isPending: false },
    );
    const tags = services.map(({ service }) => service.template.imageRef);
    await new ImageVersionRecords(this.records).put(name, [pulled], tags);
    this.#desired.set(name, value);
    await this.rollOut(name);
    return room.warnings;
  }

  /** Writes what the controller writes for a successful rollout of the desired revision, and collects the garbage. */
  async rollOut(name: string): Promise<void> {
    const { apps } = this,
      { revision } = apps.record(name)!,
      { services } = apps.revisions.get(name, revision)!;
    const changedAtMs = BigInt(this.options.nowMs());
    const served = {
      serving: revision,
      servingIds: services.flatMap(({ replicaIds }) => replicaIds),
      servingServices: services.map(({ service }) => service.name),
    };
    for (const fields of [{ phase: "rolling" }, { phase: "done", ...served }] as const) {
      const before = apps.rollout(name)?.value;
      await apps.putRollout(
        name,
        { ...before ?? create(AppRolloutSchema), revision, changedAtMs, ...fields },
        before,
      );
    }
    await this.garbage.collect(name);
  }

  async remove(name: string): Promise<void> {
    await this.changes.remove(name, { removesVolumes: false });
    await this.apps.forget(name);
  }

  /** Fetches the newer records of another member. With `isUnsplit`, that one lists whole buckets, for comparison. */
  async pull(member: StoreMember, { isUnsplit = false } = {}): Promise<Transfer> {
    const transfer = { listedBytes: 0, largestBytes: 0, fetched: 0 };
    this.#peer = { member, transfer, isUnsplit };
    await this.sync.fetch("other", new AbortController().signal);
    return transfer;
  }

  #client() {
    const { member, transfer, isUnsplit } = this.#peer!;
    const service = recordService(member.records);
    return createClient(
      RecordService,
      createRouterTransport((router) =>
        router.service(RecordService, {
          async listVersions(request, context) {
            const understood = isUnsplit ? { ...request, maySplit: false, parts: [] } : request;
            const response = create(
              ListVersionsResponseSchema,
              await service.listVersions(understood, context),
            );
            const { length } = toBinary(ListVersionsResponseSchema, response);
            transfer.listedBytes += length + toBinary(ListVersionsRequestSchema, request).length;
            transfer.largestBytes = Math.max(transfer.largestBytes, length);
            return response;
          },
          async *fetchRecords(request, context) {
            for await (const record of service.fetchRecords(request, context)) {
              transfer.fetched++;
              yield record;
            }
          },
        })
      ),
    );
  }
}
