import assert from "node:assert/strict";
import { basename } from "node:path";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import { until } from "../../../tests/support/until.ts";
import { MAX_PAUSE_MS } from "../../spec/limits.ts";
import type { PauseWork, ResumingWork } from "../../workloads/pause.ts";
import {
  backUpConsistently,
  type BackupRequest,
  type ConsistentBackupOptions,
  type VolumeBackup,
} from "./consistent_backup.ts";
import type { Report } from "./lockstep.ts";
import { MAX_SNAPSHOT_ATTEMPTS } from "./limits.ts";
import type { ResticRun } from "./restic.ts";
import { ResticProcesses } from "./restic_processes.ts";

const { signal } = new AbortController();

/** A node with the volumes `image` and `folder`, each with a workload of its name. `steps` has what it does, and `before` can delay that. */
class Scene implements Disposable {
  steps: string[] = [];
  before: (step: string) => unknown = () => {};
  /** The number of further snapshots that cannot be flushed, here and on another node. */
  busy = { own: 0, other: 0 };
  warnings: string[] = [];
  /** The result of a conversion to a disk image. False means that the owner has turned snapshots off. */
  convert = () => Promise.resolve(false);
  nowMs = Date.now();
  readonly broken = new AbortController();
  readonly lineage = { mountId: "first" };
  readonly #dir = Deno.makeTempDirSync({ prefix: "hc-backup-" });

  /** Makes a backup. Only the disk has state from earlier ones, as after a restart of the agent. */
  async backUp(names: string[], previous?: VolumeBackup): Promise<VolumeBackup[]> {
    this.steps = [];
    await Deno.mkdir(`${this.#dir}/folder/data`, { recursive: true });
    const files = { async *list() {}, async remove() {} };
    const requests = names.map((name) =>
      fake<BackupRequest>({ volume: { id: name, name, path: `${this.#dir}/${name}/data` }, files, previous })
    );
    const { backups, warnings } = await backUpConsistently(requests, this.#options());
    this.warnings = warnings;
    return backups;
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.#dir, { recursive: true });
  }

  #options(): ConsistentBackupOptions {
    const step = async (name: string) => {
      await this.before(name);
      this.steps.push(name);
    };
    const snapshots = {
      take: () => step("take"),
      open: () => Promise.resolve("/snapshot"),
      broken: this.broken.signal,
      verify: () => Promise.try(() => this.broken.signal.throwIfAborted()),
      [Symbol.asyncDispose]: () => step("release"),
    };
    const mirrors = {
      hasSnapshots: (name: string) => Promise.resolve(name === "image"),
      addSnapshots: (name: string) => step(`convert ${name}`).then(this.convert),
      prepareSnapshots: () =>
        Promise.resolve({ ...snapshots, unflushed: this.busy.own-- > 0 ? ["image"] : [] }),
    };
    return fake<ConsistentBackupOptions>({
      contextsOf: () => new Map(),
      manager: {
        volumes: () => Promise.resolve([]),
        usersOf: (id: string) => [{ id }],
        async whilePaused(ids: string[], work: ResumingWork, onIdle: PauseWork) {
          await onIdle(signal);
          await step(`pause ${ids}`);
          await work(signal, (early) => step(`resume ${early}`)).finally(() => step("resume all"));
        },
      },
      volumes: { copies: { mirrors }, confirm: () => Promise.resolve() },
      volumeRecords: { get: () => ({ mirroring: { lineage: this.lineage } }) },
      restic: {
        processes: new ResticProcesses(),
        forgetSnapshots: () => Promise.resolve(),
        async run(args: readonly string[], { cwd, onSnapshotRead }: ResticRun) {
          await onSnapshotRead?.("1");
          await step(`read ${args.includes("--parent") ? "changes" : "all"} of ${basename(cwd!)}`);
          return { isComplete: true, snapshots: ["1"] };
        },
      },
      barrier: async (report?: Report) => {
        if (report?.atMs !== undefined) await step("all nodes pause");
        const pauses = this.steps.filter((each) => each === "resume all").length;
        return [{ atMs: 0n, retries: pauses < this.busy.other }];
      },
      destination: "nodes",
      nowMs: () => this.nowMs,
      signal,
      log: silentLog,
    });
  }
}

Deno.test("the user of an image waits for the other nodes' pause, but for no reading", async () => {
  using at = new Scene();
  at.before = (step) => {
    if (step === "all nodes pause") return until("it has its snapshot", () => at.steps.includes("take"));
    if (step === "read changes of folder") {
      return until("it resumes", () => at.steps.includes("resume image"));
    }
  };
  await at.backUp(["folder", "image"]);
  assert.deepEqual(at.steps, [
    "read all of folder",
    "pause image,folder",
    "take",
    "all nodes pause",
    "resume image",
    "read changes of folder",
    "resume all",
    "read all of snapshot",
    "release",
  ]);
});

Deno.test("all nodes repeat a pause in which an image was not flushed, and warn at last", async () => {
  const rows = [
    { names: ["folder", "image"], busy: { own: 1, other: 0 }, pauses: 2, warnings: 0 },
    { names: ["folder"], busy: { own: 0, other: 1 }, pauses: 2, warnings: 0 },
    {
      names: ["folder", "image"],
      busy: { own: Infinity, other: 0 },
      pauses: MAX_SNAPSHOT_ATTEMPTS,
      warnings: 1,
    },
  ];
  for (const { names, busy, pauses, warnings } of rows) {
    using at = new Scene();
    at.busy = busy;
    await at.backUp(names);
    const count = (step: string) => at.steps.filter((each) => each === step).length;
    assert.deepEqual(
      [count("resume all"), count("release"), at.warnings.length],
      [pauses, count("take"), warnings],
    );
    assert(at.steps.indexOf("read changes of folder") > at.steps.lastIndexOf(`pause ${names.toReversed()}`));
  }
});

Deno.test("a broken snapshot fails the backup with its reason, whatever restic says", async () => {
  for (const isNoticed of [false, true]) {
    using at = new Scene();
    at.before = (step) => {
      if (step !== "read all of snapshot") return;
      at.broken.abort(new Error("the disk is nearly full"));
      if (isNoticed) throw new Error("input/output error");
    };
    await assert.rejects(at.backUp(["image"]), /the disk is nearly full/);
    assert.equal(at.steps.at(-1), "release");
  }
});

Deno.test("a backup trusts timestamps only within one mount", async () => {
  using at = new Scene();
  const [first] = await at.backUp(["image"]);
  await at.backUp(["image"], first);
  assert(at.steps.includes("read changes of snapshot"));
  at.lineage.mountId = "after a crash";
  await at.backUp(["image"], first);
  assert(at.steps.includes("read all of snapshot"));
});

Deno.test("a directory that was too large for a pause gets none until its passes are short", async () => {
  using at = new Scene();
  const isPaused = () => at.steps.includes("pause image,folder");
  let slowStep = /of folder/;
  at.before = (step) => {
    if (!slowStep.test(step)) return;
    at.nowMs += MAX_PAUSE_MS;
    if (isPaused()) throw new RuntimeError("timeout", "the pause is over");
  };
  for (const isFirst of [true, false]) {
    await assert.rejects(at.backUp(["folder", "image"]), /run "hypercore volume set folder --snapshots"/);
    assert.equal(isPaused(), isFirst);
  }
  slowStep = /all of folder/;
  await at.backUp(["folder", "image"]);
});

Deno.test("a directory that is twice too large for a pause becomes a disk image", async () => {
  using at = new Scene();
  at.before = (step) => {
    if (!step.endsWith("of folder") || !at.steps.includes("pause folder")) return;
    at.nowMs += MAX_PAUSE_MS;
    throw new RuntimeError("timeout", "the pause is over");
  };
  await assert.rejects(at.backUp(["folder"]), /for too long/);
  assert(!at.steps.includes("convert folder"));

  at.convert = () => Promise.reject(new Error("the disk is full"));
  await assert.rejects(at.backUp(["folder"]), /could not be converted.*the disk is full/);
  at.convert = () => Promise.resolve(true);
  await assert.rejects(at.backUp(["folder"]), /the volume is now a disk image/);
  assert.deepEqual(at.steps.slice(-2), ["resume all", "convert folder"]);
});
