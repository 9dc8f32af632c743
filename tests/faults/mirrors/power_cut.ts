/** Power cuts of all disks of a mirrored volume, on the real block store. See docs/development/testing.md#power-cuts-of-mirrors. */
import assert from "node:assert/strict";
import { setTimeout as delay } from "node:timers/promises";
import { type Random, seededRandom } from "../../../gossip/random.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { removeAll } from "../../../runtime/lib/files.ts";
import { run } from "../../../runtime/mirror/context.ts";
import type { Peer } from "../../../runtime/mirror/contract.ts";
import { type CopyNode, copyNodes } from "../../../runtime/mirror/testing/qemu_nodes.ts";
import { FULL_SPEED } from "../../../runtime/mirror/testing/store_node.ts";
import { loopDevices } from "../../support/disk.ts";
import type { PathName } from "../../support/storage_daemon.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { oneOf } from "../schedule.ts";
import { Records } from "./records.ts";
import { SnapshotReaders } from "./snapshot_readers.ts";
import { firstDifference } from "./sparse_files.ts";

const SIZE_BYTES = 32 << 20;
const [FREQUENT, NEVER] = [
  { heartbeatMs: 50, flushMs: 50, checkpointMs: 200 },
  { heartbeatMs: 1e9, flushMs: 1e9, checkpointMs: 1e9 },
];
/** Pause between the probes of the holder, milliseconds. */
const PROBE_MS = 150;
/** Time for which they wait, as the agent's do; milliseconds. A stall ends a catch-up. */
const STALL_MS = 2_500;
/** Longest duration of a stall, and of a change of the back end that the cut interrupts; milliseconds. */
const MAX_WAIT_MS = 300;
/** Most records between the last event and the cut. Few, so that later writes do not make up for what the event has left unflushed. */
const MAX_LAST_RECORDS = 20;
/** Longest time from the first block of a catch-up to the cut, milliseconds. */
const MAX_RESYNC_MS = 500;
const EVENTS = ["new back end", "killed back end", "stall", "rejoin"] as const;
const SOLOISTS = [
  "overwrite",
  "scatter",
  "append",
  "direct",
  "zero",
  "device-zero",
  "rename",
  "delete",
] as const;
const MOMENTS = ["while writing", "while writing", "during a stall", "during a change"] as const;

/** What happens before and after one cut. */
export interface CutPlan {
  seed: number;
  /** The path that the holder's QEMU allows. */
  path: PathName;
  /** One that `needs flushes` declines the one-trip path. Events hit the last one. */
  mirrors: readonly ("same QEMU" | "other QEMU" | "needs flushes")[];
  /** Whether heartbeats, checkpoints and probes are frequent. Otherwise there are none, because their flushes could hide a missing one. */
  isBusy: boolean;
  /** The copies are compared before each but the first. */
  events: readonly (typeof EVENTS[number] | "cut in a catch-up")[];
  /** The only writer that goes on from the last event to the cut, so that no other flushes for it. By default all do. */
  soloist?: typeof SOLOISTS[number];
  moment: typeof MOMENTS[number] | "during a catch-up";
  /** Whether a snapshot is kept through the events, and others are taken and read until the cut. */
  hasSnapshots?: boolean;
  /** Who mounts the volume afterwards. */
  successor: "holder" | "mirror";
  /** Whether the test takes the flushes away before the cut. */
  isControl?: boolean;
}

/** The outcome of a cut. */
export interface CutResult {
  /** The path that the volume had at the cut. */
  path: PathName;
  confirmed: number;
  trims: number;
  /** For each copy, the confirmed records that it lacks. */
  lost: string[][];
}

/** Returns a random plan. */
export function randomPlan(path: PathName, seed: number): CutPlan {
  const random = seededRandom(seed);
  const mirror = () =>
    path === "one-trip" && random.float() < 0.12
      ? "needs flushes"
      : random.float() < 0.25
      ? "other QEMU"
      : "same QEMU";
  return {
    seed,
    path,
    mirrors: random.float() < 0.25 ? [mirror(), mirror()] : [mirror()],
    isBusy: random.float() < 0.5,
    events: Array.from({ length: oneOf(random, [0, 1, 2, 2, 2]) }, () => oneOf(random, EVENTS)),
    soloist: random.float() < 0.4 ? oneOf(random, SOLOISTS) : undefined,
    moment: oneOf(random, MOMENTS),
    successor: oneOf(random, ["holder", "mirror"] as const),
    hasSnapshots: random.float() < 0.4,
  };
}

/** Returns a random plan with a cut of a mirror that catches up for each event, and then one of all nodes during a catch-up. */
export function resyncPlan(path: PathName, seed: number): CutPlan {
  const plan = randomPlan(path, seed), events = ["cut in a catch-up", "cut in a catch-up"] as const;
  return {
    ...plan,
    events,
    moment: "during a catch-up",
    successor: plan.mirrors.length > 1 ? plan.successor : "holder",
  };
}

/** Returns the cheapest plan: two copies, and nothing but the writers. */
export function plainPlan(path: PathName, seed: number): CutPlan {
  return {
    seed,
    path,
    mirrors: ["same QEMU"],
    isBusy: false,
    events: [],
    soloist: "append",
    moment: "while writing",
    successor: "holder",
  };
}

/**
 * Plays a plan on new nodes. Throws if the volume has an unexpected path, or a writer gets an error. Unless it is a control, it also throws
 * if a copy lacks a confirmed record or has a damaged file system, or if copies in sync differ. Needs root.
 */
export async function cutPower(plan: CutPlan): Promise<CutResult> {
  const { path, mirrors, isControl } = plan, other = path === "one-trip" ? "two-trip" : "one-trip";
  const paths = [path, ...mirrors.map((kind): PathName => kind === "other QEMU" ? other : path)];
  await using nodes = await copyNodes(paths.length, { hasOwnDisks: true, paths });
  await using volume = await WrittenVolume.start(nodes, plan);
  const { records } = volume;
  await records.eachConfirms(2);
  const readers = plan.hasSnapshots ? await SnapshotReaders.start(nodes[0].copy.primary, records) : undefined;
  for (const [index, event] of plan.events.entries()) {
    if (index > 0) await volume.assertEqualCopies();
    await volume.suffer(event);
  }
  if (plan.moment === "during a catch-up") await volume.assertEqualCopies();
  if (plan.soloist !== undefined) await records.keepOnly(plan.soloist);
  const pathAtCut = await volume.checkedPath();
  if (isControl) await volume.dropFlushes();
  await readers?.keepReading(seededRandom(plan.seed + 1));
  await volume.cutPower();
  await readers?.assertRightOrBroken();
  // The mirror that was catching up must have all records too, unless its stamp says that it is incomplete.
  const isExcused = plan.moment === "during a catch-up" &&
    (await nodes.at(-1)!.copy.mirror.inspect()).stamp!.isIncomplete;
  const found = await Array.fromAsync(
    isExcused ? nodes.slice(0, -1) : nodes,
    (node) => examine(node, records),
  );
  if (!isControl) {
    assert.deepEqual(found, found.map(() => ({ lost: [], damage: "" })));
    await volume.recover();
  }
  return {
    path: pathAtCut,
    confirmed: records.total,
    trims: records.trims,
    lost: found.map(({ lost }) => lost),
  };
}

/** A mounted volume with its writers. The test takes the part of the agents. */
class WrittenVolume implements AsyncDisposable {
  readonly records: Records;
  readonly #primary: CopyNode;
  readonly #peers: Peer[];
  readonly #random: Random;
  readonly #probing: Promise<PromiseSettledResult<void>[]>;
  #isOver = false;

  private constructor(readonly nodes: readonly CopyNode[], readonly plan: CutPlan) {
    this.#primary = nodes[0];
    this.#peers = peersOf(nodes, plan);
    this.#random = seededRandom(~plan.seed);
    this.records = new Records(this.#primary.data);
    this.#probing = Promise.allSettled([this.#keepProbing()]);
  }

  static async start(nodes: readonly CopyNode[], plan: CutPlan): Promise<WrittenVolume> {
    const [primary] = nodes, peers = peersOf(nodes, plan);
    primary.restartAgent({ ...plan.isBusy ? FREQUENT : NEVER, hangMs: DEADLINE_MS });
    for (const node of nodes) await node.copy.create({ sizeBytes: SIZE_BYTES, isBlank: node !== primary });
    for (const peer of peers) await primary.copy.primary.resync(peer, FULL_SPEED);
    await primary.mount(peers);
    return new WrittenVolume(nodes, plan);
  }

  /** Causes an event, after which all copies are in sync. */
  async suffer(event: CutPlan["events"][number]): Promise<void> {
    const { primary: primaryCopy } = this.#primary.copy;
    if (event === "stall") {
      await this.#stall();
      return await this.nodes.at(-1)!.kill("export", "SIGCONT");
    }
    if (event === "killed back end") await this.#primary.kill("back");
    if (event === "cut in a catch-up") {
      const { ended } = await this.#startResync({ joins: false });
      await this.#cutMirror();
      // No change of the back end is needed for that.
      await this.records.eachConfirms(1);
      await ended;
    }
    if (event === "rejoin") {
      await this.#cutMirror();
      await primaryCopy.serve(this.#peers.slice(0, -1));
    }
    if (event === "rejoin" || event === "cut in a catch-up") {
      await reboot(this.nodes.at(-1)!);
      await this.records.eachConfirms(1);
      await primaryCopy.resync(this.#peers.at(-1)!, FULL_SPEED);
    }
    await primaryCopy.serve(this.#peers);
  }

  /** Asserts that the product's comparison finds nothing, and that the images become equal while the front end sends nothing. */
  async assertEqualCopies(): Promise<void> {
    // Until then, the front end may be repeating requests that only some copies have.
    await this.records.eachConfirms(2);
    await this.#primary.kill("front", "SIGSTOP");
    for (const { id, image } of this.nodes.slice(1)) {
      let offset: number | undefined;
      await until(
        () => `${id} is equal to the holder's copy at byte ${offset}`,
        async () => (offset = await firstDifference([this.#primary.image, image])) === undefined,
      );
    }
    await this.#primary.kill("front", "SIGCONT");
    assert.deepEqual(await this.#primary.copy.primary.compare(this.#peers.at(-1)!, FULL_SPEED), []);
  }

  /** Returns the path that the plan leads to, after asserting that both the holder and the kernel show it. */
  async checkedPath(): Promise<PathName> {
    const { path, mirrors } = this.plan, expected = mirrors.includes("needs flushes") ? "two-trip" : path;
    const reported = await this.#primary.copy.primary.dataPath();
    assert.equal(reported?.kind, expected, `The holder reports ${JSON.stringify(reported)}`);
    const [loop] = loopDevices(this.#primary.site.dir);
    assert.equal(await Deno.readTextFile(`/sys/block/${loop}/loop/dio`), "1\n");
    const { stdout } = await this.#primary.host.run("lsattr", "-l", ...this.nodes.map(({ image }) => image));
    assert.equal(
      stdout.match(/Synchronous_Updates/g)?.length === this.nodes.length,
      expected === "one-trip",
      stdout,
    );
    if (expected === "one-trip") assert.ok(this.records.trims > 0, "the device cannot be trimmed");
    return expected;
  }

  /** Takes away what makes writes durable on the volume's path. */
  async dropFlushes(): Promise<void> {
    if (this.plan.path === "one-trip") await run(["chattr", "-S", ...this.nodes.map(({ image }) => image)]);
    else await run(["mount", "-o", "remount,nobarrier", this.#primary.data]);
    await this.records.confirm(MAX_LAST_RECORDS);
  }

  /** Cuts the power of all nodes at the planned moment, and boots them again. */
  async cutPower(): Promise<void> {
    const { moment } = this.plan, { primary: primaryCopy } = this.#primary.copy;
    await this.records.confirm(1 + this.#random.int(MAX_LAST_RECORDS));
    if (moment === "during a stall") await this.#stall();
    // It fails if the cut interrupts it.
    const change = Promise.allSettled(moment === "during a change" ? [primaryCopy.serve(this.#peers)] : []);
    if (moment === "during a change") await delay(this.#random.int(MAX_WAIT_MS));
    const resync = moment === "during a catch-up" ? await this.#startResync({ joins: true }) : undefined;
    // First the writers, who could not have told anybody what they hear from now on.
    const failure = this.records.kill();
    for (const { site } of this.nodes) site.disk!.cutPower();
    await this[Symbol.asyncDispose]();
    await Promise.all([change, resync?.ended]);
    assert.equal(await failure, "");
    for (const node of this.nodes) await reboot(node);
  }

  /** Lets the successor mount the volume and resynchronize the others. Asserts that it has all records, and that the copies end equal. */
  async recover(): Promise<void> {
    const [former, ...mirrors] = this.nodes,
      successor = this.plan.successor === "holder" ? former : mirrors[0];
    const { primary: primaryCopy } = successor.copy;
    if (successor === former) {
      for (const peer of this.#peers) await primaryCopy.resync(peer, FULL_SPEED);
      await successor.mount(this.#peers);
    } else {
      await successor.mount([]);
      await primaryCopy.resync(former, FULL_SPEED);
      await primaryCopy.serve([former]);
    }
    assert.deepEqual(await this.records.lostIn(successor.data), []);
    assert.ok(await primaryCopy.unmount());
    // There is no cable between the mirrors.
    if (successor !== former) {
      for (const node of mirrors.slice(1)) await former.copy.primary.resync(node, FULL_SPEED);
    }
    for (const node of mirrors) await node.assertEqualTo(former);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isOver = true;
    await Promise.all([this.records.kill(), this.#primary.copy.primary.abort()]);
    const [probing] = await this.#probing;
    if (probing.status === "rejected") throw probing.reason;
  }

  /** Lets the last mirror fall behind, and returns at a random moment of its catch-up. The cut may make that fail. */
  async #startResync({ joins }: { joins: boolean }): Promise<{ ended: Promise<unknown> }> {
    const { primary: primaryCopy } = this.#primary.copy, copying = Promise.withResolvers<void>();
    await primaryCopy.serve(this.#peers.slice(0, -1));
    await run([
      "dd",
      "if=/dev/urandom",
      `of=${this.#primary.data}/bulk`,
      "bs=1M",
      "count=4",
      "conv=notrunc,fsync",
    ]);
    const onProgress = async () => {
      if ((await this.nodes.at(-1)!.copy.mirror.inspect()).stamp!.isIncomplete) copying.resolve();
    };
    const work = primaryCopy.resync(this.#peers.at(-1)!, { ...FULL_SPEED, onProgress })
      .then(() => joins ? primaryCopy.serve(this.#peers) : undefined);
    await Promise.race([copying.promise, work]);
    // Mostly early, because the blocks take less time than the join.
    await delay(MAX_RESYNC_MS * this.#random.float() ** 2);
    return { ended: Promise.allSettled([work]) };
  }

  async #cutMirror(): Promise<void> {
    const node = this.nodes.at(-1)!;
    await node.kill("export");
    node.site.disk!.cutPower();
  }

  async #stall(): Promise<void> {
    await this.nodes.at(-1)!.kill("export", "SIGSTOP");
    await delay(this.#random.int(MAX_WAIT_MS));
  }

  /** The probes also start the checkpoints. */
  async #keepProbing(): Promise<void> {
    for (; this.plan.isBusy && !this.#isOver; await delay(PROBE_MS)) {
      await this.#primary.copy.primary.check(STALL_MS).catch((error) => {
        if (!this.#isOver) throw error;
      });
    }
  }
}

function peersOf([, ...mirrors]: readonly CopyNode[], plan: CutPlan): Peer[] {
  return mirrors.map((node, index): Peer =>
    plan.mirrors[index] === "needs flushes"
      ? { ...node, open: (request, signal) => node.open({ ...request, wantsOneTrip: false }, signal) }
      : node
  );
}

/** Leaves a node whose disk has lost its power with nothing but what is on that disk. */
async function reboot(node: CopyNode): Promise<void> {
  await node.store.abort(node.id);
  await removeAll(`${node.site.dir}/mirrors`);
  await node.site.disk!.restorePower();
  node.restartAgent({ hangMs: DEADLINE_MS });
}

/** Returns the records that a copy lacks, and what `e2fsck` finds after the replay of its journal. Leaves the copy as it is. */
async function examine(
  { image, site }: CopyNode,
  records: Records,
): Promise<{ lost: string[]; damage: string }> {
  const dir = await Deno.makeTempDir({ dir: site.dir }), clone = `${dir}/image`;
  await run(["cp", "--sparse=always", image, clone]);
  const check = 'exec >&2; e2fsck -p -E journal_only "$0" && e2fsck -f -n "$0"';
  const damage = await run(["sh", "-c", check, clone]).then(() => "", reasonOf);
  await run(["debugfs", "-R", `rdump data "${dir}"`, clone]);
  return { lost: await records.lostIn(`${dir}/data`), damage };
}
