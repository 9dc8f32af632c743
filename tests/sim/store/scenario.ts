/** The record store of a large cluster, alone: weeks of deployments, and then what a start, a join and a return cost. */

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import process from "node:process";
import { create } from "@bufbuild/protobuf";
import { PEER_LIMITS } from "../../../agent/cluster/peer/limits.ts";
import { type Amount, type Quota, QUOTA_NAMES } from "../../../agent/cluster/records/core/quotas.ts";
import { WARNING_SHARE } from "../../../agent/spec/limits.ts";
import { ImageRecords } from "../../../agent/storage/images/image_records.ts";
import { seededRandom } from "../../../gossip/random.ts";
import { type Application, ApplicationSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { PieceDisk, StoreMember, type Transfer } from "./member.ts";
import { hex, nodeIdOf, nodeNameOf, SAMPLES, templateOf } from "./samples.ts";

const DAY_MS = 24 * 3_600_000;
/** Replicas by service. `db` has a volume, and `web` two files, one of which each deployment changes. */
const SERVICES = { web: 10, worker: 9, db: 1 };
export const REPLICAS = Object.values(SERVICES).reduce((a, b) => a + b);
const FILE_BYTES = 4_096;
/** Every so many deployments, one creates an application with a new name, which is removed again. */
const PREVIEW_EVERY = 20;
/** Every so many deployments, one loads an image with a new name. */
const IMAGE_EVERY = 4;
/** Time for which a member is switched off before the end, days. */
const AWAY_DAYS = 21;

export interface StoreScenario {
  nodes: number;
  applications: number;
  deploysPerDay: number;
  /** More than {@linkcode AWAY_DAYS}. */
  days: number;
  /**
   * Shortens the run: only so many days at its beginning and at its end have all deployments. The others have only those of new
   * applications. All days by default.
   */
  fullDays?: number;
  /** Called at the end of each day. */
  onDay?: (day: number, member: StoreMember) => void;
}

export interface StoreReport {
  deploys: number;
  /** Highest use of each quota. */
  peaks: Record<Quota, Amount>;
  /** Number of records, without tombstones, at the end of each day. */
  sizes: number[];
  /** Bytes that each deployment appends to the file, and that compactions write for it. */
  writtenPerDeploy: { appended: number; replaced: number };
  fileBytes: number;
  /** CPU time of a deployment with its rollout and collection, of reading the file at a start, and of a join on both sides. */
  cpuMs: { deploy: number; start: number; join: number };
  /** What a member fetches: as a new one, and after one deployment. */
  transfers: Record<"join" | "deploy", Transfer>;
}

/** Returns an application with these files in its first service. `version` is the tag of that service's image. */
export function applicationOf(
  name: string,
  { version, files, services = SERVICES }: {
    version: number;
    files: readonly Uint8Array[];
    services?: Readonly<Record<string, number>>;
  },
): Application {
  const contents = files.map((data) => ({
    digest: createHash("sha256").update(data).digest("hex").slice(0, 32),
    data,
  }));
  const extras: Record<string, object> = {
    web: {
      imageRef: `registry.example.com/${name}/web:${version}`,
      ports: { 443: 8080 },
      domains: [`${name}.example.com`],
      files: contents.map(({ digest }, i) => ({
        record: `content/${name}/${digest}`,
        target: `/etc/file-${i}`,
      })),
    },
    db: { mounts: [{ type: "volume", source: `${name}_data`, target: "/data" }] },
  };
  return create(ApplicationSchema, {
    name,
    contents,
    services: Object.entries(services).map(([service, replicas]) => ({
      name: service,
      pullPolicy: "always",
      replicas,
      template: { ...templateOf(name, service), ...extras[service] },
    })),
  });
}

/** Returns the content of a file, which differs for each `version`. */
export function fileOf(version: number, bytes = FILE_BYTES): Uint8Array {
  const data = new Uint8Array(bytes);
  new DataView(data.buffer).setUint32(0, version);
  return data;
}

/** Runs the scenario. Throws if a write is refused, if `check` would warn of a quota, or if a removed record returns. */
export async function runStoreScenario(scenario: StoreScenario): Promise<StoreReport> {
  const { deploysPerDay, days, fullDays = days } = scenario;
  const run = await Run.start(scenario), { member } = run, { disk } = member.options;
  const sizes: number[] = [];
  let away: { disk: PieceDisk; removed: string[] } | undefined;
  const deployMs = await cpuMsOf(async () => {
    for (let day = 1; day <= days; day++) {
      if (day === days - AWAY_DAYS + 1) away = await run.switchOff();
      const isFull = day <= fullDays || day > days - fullDays;
      for (let i = 0; i < deploysPerDay; i++) await run.deploy({ isOnlyPreview: !isFull });
      sizes.push(member.records.list("").length);
      scenario.onDay?.(day, member);
    }
  });
  const { deploys } = run, { appended, replaced } = disk.written, fileBytes = disk.size;
  const startMs = await cpuMsOf(() => run.open(new PieceDisk([...disk.pieces])));
  const { transfers, joinMs } = await run.follow();
  await run.welcomeBack(away!);
  return {
    deploys,
    peaks: run.peaks,
    sizes,
    writtenPerDeploy: { appended: appended / deploys, replaced: replaced / deploys },
    fileBytes,
    cpuMs: { deploy: deployMs / deploys, start: startMs, join: joinMs },
    transfers,
  };
}

/** The member that writes all records, with the simulated time. */
class Run {
  readonly peaks = Object.fromEntries(QUOTA_NAMES.map((quota) => [quota, { size: 0, bytes: 0 }])) as Record<
    Quota,
    Amount
  >;
  readonly #random = seededRandom(1);
  #turns = 0;
  /** Number of deployments that were made. */
  deploys = 0;

  private constructor(
    readonly member: StoreMember,
    readonly scenario: StoreScenario,
    readonly clock: { nowMs: number },
  ) {}

  /** Stores the nodes, and the applications with a secret, a token, a certificate, a volume and its request each. */
  static async start(scenario: StoreScenario): Promise<Run> {
    const clock = { nowMs: Date.UTC(2030, 0, 1) };
    const member = await StoreMember.open({ nowMs: () => clock.nowMs });
    for (let n = 0; n < scenario.nodes; n++) await member.write(SAMPLES.node(n));
    const { secret, apiToken, certificate, volume, request } = SAMPLES;
    for (let n = 0; n < scenario.applications; n++) {
      await member.write([secret, apiToken, certificate, volume, request].flatMap((of) => of(n)));
      await member.deploy(applicationOf(`shop-${n}`, { version: 0, files: [fileOf(0), fileOf(1)] }));
    }
    return new Run(member, scenario, clock);
  }

  open(disk?: PieceDisk): Promise<StoreMember> {
    return StoreMember.open({ nowMs: () => this.clock.nowMs, disk });
  }

  /** Lets the time until the next deployment pass, makes it, and checks the quotas. */
  async deploy({ isOnlyPreview = false } = {}): Promise<void> {
    const { member, scenario } = this, version = ++this.#turns + 1, isPreview = version % PREVIEW_EVERY === 1;
    this.clock.nowMs += Math.round(DAY_MS / scenario.deploysPerDay);
    if (isOnlyPreview && !isPreview) return;
    this.deploys++;
    if (version % IMAGE_EVERY === 0) {
      const image = { name: `shop-web:${version}`, digest: `sha256:${hex(version, 64)}` };
      await new ImageRecords(member.records).put({ ...image, nodeId: nodeIdOf(0), nodeName: nodeNameOf(0) });
    }
    const name = isPreview ? `preview-${version}` : `shop-${this.#random.int(scenario.applications)}`;
    const data = fileOf(version);
    const warnings = isPreview
      ? await member.deploy(applicationOf(name, { version, files: [fileOf(0), data] }))
      : await member.update(name, { imageRef: `registry.example.com/${name}/web:${version}`, data });
    assert.deepEqual(warnings, []);
    if (isPreview) await member.remove(name);
    for (const quota of QUOTA_NAMES) {
      const { used, limit } = member.records.level(quota);
      for (const unit of ["size", "bytes"] as const) {
        assert.ok(
          used[unit] < WARNING_SHARE * limit[unit],
          `${quota}: ${used[unit]} of ${limit[unit]} (${unit})`,
        );
        this.peaks[quota][unit] = Math.max(this.peaks[quota][unit], used[unit]);
      }
    }
  }

  /** Returns the disk of a member that is switched off now, and the keys of the records that are removed afterwards. */
  async switchOff(): Promise<{ disk: PieceDisk; removed: string[] }> {
    const { member } = this;
    await member.deploy(applicationOf("gone", { version: 0, files: [fileOf(0)] }));
    const disk = new PieceDisk([...member.options.disk.pieces]);
    const removed = [SAMPLES.secret, SAMPLES.apiToken, SAMPLES.node].map((of) => of(1)[0].key);
    await member.records.put(`denied/${nodeIdOf(1)}`, new Uint8Array());
    for (const key of removed) await member.records.remove(key);
    await member.remove("gone");
    return { disk, removed: [...removed, "app/gone", "app-rollout/gone"] };
  }

  /** Lets a new member join, and follow a deployment. */
  async follow(): Promise<{ transfers: StoreReport["transfers"]; joinMs: number }> {
    const { member } = this, follower = await this.open();
    const pull = async () => {
      const transfer = await follower.pull(member);
      assert.equal(follower.records.table.digest, member.records.table.digest);
      assert.ok(transfer.largestBytes < PEER_LIMITS.messageBytes);
      return transfer;
    };
    let join!: Transfer;
    const joinMs = await cpuMsOf(async () => join = await pull());
    const deploy = await this.deploy().then(() => pull());
    return { transfers: { join, deploy }, joinMs };
  }

  /** Starts the member that was away. It brings nothing back. */
  async welcomeBack({ disk, removed }: { disk: PieceDisk; removed: readonly string[] }): Promise<void> {
    const { member } = this, returned = await this.open(disk);
    assert.equal((await member.pull(returned)).fetched, 0);
    await returned.pull(member);
    assert.equal(returned.records.table.digest, member.records.table.digest);
    assert.deepEqual(removed.filter((key) => member.records.get(key) !== undefined), []);
    assert.equal(member.sync.counters.refused + returned.sync.counters.refused, 0);
    assert.deepEqual(member.apps.revisions.list("gone"), []);
    for (const quota of QUOTA_NAMES) {
      const { used, limit } = member.records.level(quota);
      assert.ok(used.size < WARNING_SHARE * limit.size && used.bytes < WARNING_SHARE * limit.bytes, quota);
    }
  }
}

async function cpuMsOf(work: () => Promise<unknown>): Promise<number> {
  const before = process.cpuUsage();
  await work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1_000;
}
