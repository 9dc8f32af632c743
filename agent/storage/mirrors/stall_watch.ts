import { create } from "@bufbuild/protobuf";
import { StallSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Workload } from "../../workloads/workload.ts";
import { hasImage } from "../volumes/core/mirroring.ts";
import type { MirrorContext } from "./context.ts";
import type { VolumeMount } from "./volume_mount.ts";

/** Age of the last confirmed heartbeat from which a volume counts as stalled, milliseconds. A dead mirror is dropped sooner. */
export const STALLED_MS = 12_000;
/** The words with which the problem of a volume repeats that it takes no writes. */
const PREAMBLE = /^(its writes are blocked: )?(Cannot use volume "[^"]*": )?/;

/** Marks the workloads of a mirrored volume while it takes no writes, so that no node reports them as running. It repairs nothing. */
export class StallWatch implements Disposable {
  readonly #context: Pick<MirrorContext, "manager">;
  readonly #mount: VolumeMount;
  readonly #marked = new Set<Workload>();
  /** The latest known time at which no write was waiting; monotonic milliseconds. */
  #wellMs: number | undefined;

  constructor(context: Pick<MirrorContext, "manager">, mount: VolumeMount) {
    this.#context = context;
    this.#mount = mount;
  }

  /** Marks or clears the workloads. `cause` is the volume's problem, if one is known. A healthy volume is read only every few seconds. */
  async look(cause = "a disk or a mirror does not respond"): Promise<void> {
    const isMarked = this.#marked.size > 0;
    if (!isMarked && performance.now() - (this.#wellMs ?? -Infinity) < STALLED_MS) return;
    // After a forced unmount, the stall lasts until the next mount.
    if (isMarked && !this.#mount.isOpen && hasImage(this.#mount.value)) return;
    const waitedMs = await this.#measure();
    if (waitedMs < STALLED_MS) this.#clear();
    else this.#mark(cause, waitedMs);
  }

  /** Marks the workloads at once, because the volume is about to be unmounted by force. Never throws. */
  async interrupted(cause: string): Promise<void> {
    // A mount that has failed may have no record of its heartbeats.
    const waitedMs = await Promise.try(() => this.#mount.copy.primary.unansweredMs()).catch(() => Infinity);
    this.#mark(cause, waitedMs < Infinity ? Math.max(0, waitedMs) : 0);
  }

  [Symbol.dispose](): void {
    this.#clear();
  }

  /** Returns for how long writes have been waiting at most, milliseconds. */
  async #measure(): Promise<number> {
    const mount = this.#mount;
    const nowMs = performance.now();
    // A new agent finds workloads on a mount that it has not opened yet.
    const isInherited = this.#wellMs === undefined && hasImage(mount.value);
    const isUsed = (mount.isOpen || isInherited) && this.#running().length > 0;
    const unansweredMs = isUsed ? await mount.copy.primary.unansweredMs() : 0;
    if (unansweredMs < Infinity) this.#wellMs = Math.max(this.#wellMs ?? -Infinity, nowMs - unansweredMs);
    return nowMs - (this.#wellMs ??= nowMs);
  }

  #running(): Workload[] {
    return this.#context.manager.usersOf(this.#mount.name).filter(({ phase }) => phase === "running");
  }

  #mark(cause: string, waitedMs: number): void {
    const reason = `volume "${this.#mount.name}" accepts no writes: ${cause.replace(PREAMBLE, "")}`;
    for (const workload of this.#running()) {
      // Another one of its volumes has stalled first.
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
