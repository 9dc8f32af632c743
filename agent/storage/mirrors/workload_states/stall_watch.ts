import { create } from "@bufbuild/protobuf";
import { StallSchema } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Workload } from "../../../workloads/workload.ts";
import { hasImage } from "../../volumes/core/mirroring.ts";
import type { MirrorContext } from "../context.ts";
import type { VolumeMount } from "../volume_mount.ts";
import { bareReason, reasonOf } from "../../../../runtime/lib/errors.ts";

/**
 * A volume counts as stalled if its last acknowledged heartbeat write is older than this many milliseconds. A
 * dead mirror is dropped sooner, so it does not cause this state.
 */
export const STALLED_MS = 12_000;

/** The problem of a mounted volume whose writes wait because of `cause`. */
export class BlockedWrites extends Error {
  constructor(cause: unknown) {
    super(`its writes are blocked: ${reasonOf(cause)}`, { cause });
  }
}

/**
 * Marks the workloads of a mirrored volume as stalled while the volume accepts no writes, so that no node
 * reports them as running. It does not repair anything.
 */
export class StallWatch implements Disposable {
  readonly #context: Pick<MirrorContext, "manager">;
  readonly #mount: VolumeMount;
  readonly #marked = new Set<Workload>();
  /** When the volume was last seen to have no blocked writes, in monotonic milliseconds. */
  #wellMs: number | undefined;

  constructor(context: Pick<MirrorContext, "manager">, mount: VolumeMount) {
    this.#context = context;
    this.#mount = mount;
  }

  /**
   * Marks the volume's workloads as stalled if the volume accepts no writes, and clears that mark otherwise.
   * `cause` is the volume's problem, if known. A healthy volume is measured only every few seconds.
   */
  async look(cause: unknown = "a disk or a mirror does not respond"): Promise<void> {
    const isMarked = this.#marked.size > 0;
    if (!isMarked && performance.now() - (this.#wellMs ?? -Infinity) < STALLED_MS) return;
    // After a forced unmount, keep the workloads marked as stalled until the volume is mounted again.
    if (isMarked && !this.#mount.isOpen && hasImage(this.#mount.value)) return;
    const waitedMs = await this.#measure();
    if (waitedMs < STALLED_MS) this.#clear();
    else this.#mark(cause, waitedMs);
  }

  /**
   * Marks the workloads as stalled immediately, because the volume is about to be force-unmounted. Never
   * throws.
   */
  async interrupted(cause: unknown): Promise<void> {
    // Find out how long writes have been waiting. That can fail, because a broken mount may have no record of
    // its heartbeat writes.
    const waitedMs = await Promise.try(() => this.#mount.copy.primary.unansweredMs()).catch(() => Infinity);
    this.#mark(cause, waitedMs < Infinity ? Math.max(0, waitedMs) : 0);
  }

  [Symbol.dispose](): void {
    this.#clear();
  }

  /** Returns an upper bound on how long writes have been waiting, in milliseconds. */
  async #measure(): Promise<number> {
    const mount = this.#mount;
    const nowMs = performance.now();
    // Detect a volume that the previous agent process mounted. Workloads may be using it although this agent
    // has not opened it yet.
    const isInherited = this.#wellMs === undefined && hasImage(mount.value);
    const isUsed = (mount.isOpen || isInherited) && this.#running().length > 0;
    const unansweredMs = isUsed ? await mount.copy.primary.unansweredMs() : 0;
    if (unansweredMs < Infinity) this.#wellMs = Math.max(this.#wellMs ?? -Infinity, nowMs - unansweredMs);
    return nowMs - (this.#wellMs ??= nowMs);
  }

  #running(): Workload[] {
    return this.#context.manager.usersOf(this.#mount.name).filter(({ phase }) => phase === "running");
  }

  #mark(cause: unknown, waitedMs: number): void {
    const volume = `volume "${this.#mount.name}"`;
    const why = bareReason(cause instanceof BlockedWrites ? cause.cause : cause, `use ${volume}`);
    const reason = `${volume} accepts no writes: ${why}`;
    for (const workload of this.#running()) {
      // If the workload is already marked as stalled because of another volume, keep that reason.
      if (workload.stall !== undefined && !this.#marked.has(workload)) continue;
      this.#marked.add(workload);
      workload.setStall(
        create(StallSchema, { reason, waitedMs: workload.stall?.waitedMs ?? Math.round(waitedMs) }),
      );
    }
  }

  #clear(): void {
    for (const workload of this.#marked) workload.setStall(undefined);
    this.#marked.clear();
  }
}
