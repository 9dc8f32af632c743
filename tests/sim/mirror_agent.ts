import assert from "node:assert/strict";
import { nextChange } from "../../agent/storage/mirrors/core/copy_plan.ts";
import { hasDiverged, isOutdated, MAX_LINEAGE_MOUNTS } from "../../agent/storage/mirrors/core/lineage.ts";
import {
  type Effect,
  join,
  type MirrorAge,
  mirrorsToKeep,
  mount,
  type Procedure,
  type Result,
  shrinkInSync,
  unmount,
} from "../../agent/storage/mirrors/core/protocol.ts";
import {
  actionForFile,
  addCopy,
  admits,
  amend,
  isPrimary,
  markInSync,
  type Primary,
  promote,
  removeCopy,
} from "../../agent/storage/mirrors/core/steps.ts";
import { nextCopy } from "../../agent/storage/volumes/core/epochs.ts";
import { copiesOf, mirrorsInSync } from "../../agent/storage/volumes/core/mirroring.ts";
import {
  changeRegister,
  type MirrorCopy,
  readRegister,
  type Register,
  type Update,
} from "../../agent/storage/volumes/core/register.ts";
import { type CopyAge, hasReached, incompleteStamp, isSameStamp } from "../../runtime/mirror/stamp.ts";
import {
  type Link,
  type MirrorDisks,
  nextStamp,
  type SimFile,
  type SimMount,
  store,
} from "./mirror_disks.ts";
import type { Machine, RegisterWorld, Task } from "./register_world.ts";

/** Deliberate bugs, each of which a run must detect. */
export type MirrorCanary =
  | "dropped-before-vote"
  | "in-sync-before-served"
  | "any-copy-promoted"
  | "export-left-open"
  | "any-caller-admitted"
  | "export-reopened"
  | "no-comparison"
  | "always-clean"
  | "bitmap-trusted"
  | "rebooted-holder-trusted"
  | "any-open-export-wins"
  | "no-stamp-at-unmount"
  | "no-stamp-before-catch-up"
  | "diverged-overwritten"
  | "min-copies-forgotten";

/** When an agent acts. No confirmed write may depend on it, only the time for which clients wait. */
export interface MirrorPolicy {
  /** Whether this node tries to take the volume from its holder. */
  wantsVolume(value: Register): boolean;
  isUsable(mirror: MirrorCopy): boolean;
  hasFailed(mounted: SimMount, link: Link): boolean;
  /** Whether the holder ends a mount that lacks `min_copies`, so that the next one can make copies. */
  endsShortMount(mounted: SimMount): boolean;
}

/** What the agents of a run share. */
export interface MirrorRun {
  world: RegisterWorld;
  disks: MirrorDisks;
  canary?: MirrorCanary;
  /** Whether agents act on false suspicions. */
  isStormy: boolean;
  /** Whether the holder keeps the volume unmounted, as during a shutdown. */
  isStopped?: boolean;
  /** Returns the policy of an agent that has just started. */
  policyOf(machine: Machine): MirrorPolicy;
}

/** Returns true with this probability during a storm. */
export function chance({ isStormy, world }: MirrorRun, probability: number): boolean {
  return isStormy && world.random.float() < probability;
}

/** An agent that drives the real procedures and steps. */
export class MirrorAgent {
  /** Ids of the copies that this process has seen in a data path. */
  readonly #uninterrupted = new Set<string>();
  readonly #policy: MirrorPolicy;

  /** Becomes the agent of a machine. */
  constructor(readonly run: MirrorRun, readonly machine: Machine) {
    machine.agent = this;
    this.#policy = run.policyOf(machine);
  }

  get #value(): Register {
    return this.machine.vote!.chosen;
  }

  *main(): Task {
    const { machine, run: { world, disks } } = this;
    for (;;) {
      yield 200 + 600 * world.random.float();
      // A holder learns of its successor late.
      if (world.random.float() < 0.2) yield* world.operate(machine, readRegister(this.#value, world.newId()));
      const value = this.#value;
      if (disks.mounts.get(machine)?.own.id !== value.copyId) disks.mounts.delete(machine);
      for (const file of disks.files.values()) if (file.machine === machine) this.#settle(file, value);
      if (value.holder === machine.nodeId) yield* this.#hold(value);
      else if (this.#policy.wantsVolume(value)) {
        yield* this.#change(this.#promotion(value));
      }
    }
  }

  #settle(file: SimFile, value: Register): void {
    const { disks } = this.run;
    const isInSync = copiesOf(value).some(({ id, isInSync }) => id === file.id && isInSync);
    if (!isInSync && this.#hasDiverged(file, value)) {
      const { ends } = value.mirroring!.lineage!;
      const isForgotten = ends.length === MAX_LINEAGE_MOUNTS && file.stamp!.epoch < ends[0].epoch;
      assert(disks.isBeyondLimit || isForgotten, "a copy is set aside without need");
      disks.setAside.push(file);
    } else if (actionForFile(file, value) === "keep") return;
    file.key = undefined;
    disks.files.delete(file.id);
  }

  #hasDiverged({ stamp }: SimFile, value: Register): boolean {
    return this.run.canary !== "diverged-overwritten" && hasDiverged(stamp, value);
  }

  #promotion({ holder: from }: Register): Update {
    const to = this.machine.nodeId;
    return (current) => {
      const own = copiesOf(current).find(({ nodeId }) => nodeId === to);
      const isCareless = own !== undefined && this.run.canary === "any-copy-promoted";
      if (!isCareless && isOutdated(this.run.disks.files.get(own?.id ?? "")?.stamp, current)) {
        return undefined;
      }
      return promote({ from, to })(isCareless ? markInSync(current, own.id)(current)! : current);
    };
  }

  *#hold(value: Register): Task<unknown> {
    const { world, disks, canary, isStopped } = this.run;
    const mounted = disks.mounts.get(this.machine);
    // The rules must also hold for a volume without a lineage.
    if (chance(this.run, 0.005)) return yield* this.#change(amend(value, { lineage: undefined }));
    if (canary === "min-copies-forgotten") yield* this.#change(amend(value, { minCopies: 0 }));
    if (mounted === undefined) {
      const options = {
        isUsable: (mirror: MirrorCopy) => this.#policy.isUsable(mirror),
        newId: () => world.newId(),
      };
      return isStopped || (yield* this.#drive(value, mount(value, options)));
    }
    this.#uninterrupted.add(value.copyId);
    if (mounted.links === undefined) {
      return yield* this.#drive(
        value,
        shrinkInSync(value, mirrorsInSync(value).map(({ id }) => id)),
      );
    }
    const ids = (links: Link[]) => links.map(({ file }) => file.id);
    const failed = mounted.links.filter((link) => this.#policy.hasFailed(mounted, link));
    const kept = mirrorsToKeep(value, { served: ids(mounted.links), failed: ids(failed) });
    if (canary === "dropped-before-vote") {
      mounted.links = mounted.links.filter((link) => !failed.includes(link));
    }
    if (kept !== undefined) return yield* this.#drive(value, shrinkInSync(value, kept));
    if (isStopped || chance(this.run, 0.05)) return yield* this.#drive(value, unmount(value));
    const behind = copiesOf(value).filter(({ isInSync }) => !isInSync);
    yield* this.#changeCopies(value, behind.filter(() => chance(this.run, 0.2)).map(({ id }) => id));
    if (behind.length === 0 || !(yield* this.#catchUp(mounted, behind[0]))) return;
    if (canary === "in-sync-before-served") yield* this.#change(markInSync(value, behind[0].id));
    yield* this.#drive(value, join(value, behind[0]));
  }

  *#changeCopies(value: Register, overdue: string[]): Task {
    const { world, disks } = this.run;
    const candidates = world.machines.map((
      { nodeId: id },
    ) => ({
      id,
      name: id,
      isEligible: true,
      hasGroup: false,
    }));
    const gone = disks.setAside.map(({ id }) => id);
    const change = nextChange(value, { candidates, gone, overdue });
    if (change?.kind === "remove") yield* this.#change(removeCopy(value, change.id));
    if (change?.kind !== "add" || change.candidates.length === 0) return;
    const [{ id: nodeId }] = change.candidates, id = world.newId();
    const create = (machine: Machine) =>
      disks.files.set(id, { ...nextCopy(value, id), machine, flushed: 0n, cached: 0n });
    if (yield* this.#call(nodeId, create)) {
      yield* this.#change(addCopy(value, { id, nodeId, nodeName: nodeId }));
    }
  }

  *#drive(primary: Primary, procedure: Procedure<unknown>): Task {
    let step = procedure.next();
    while (!step.done) {
      const result = yield* this.#perform(step.value, primary);
      if (result === undefined) return;
      step = procedure.next(result);
    }
    if (typeof step.value !== "string") return;
    const { mounts } = this.run.disks, mounted = mounts.get(this.machine);
    if (mounted !== undefined && this.#policy.endsShortMount(mounted)) {
      mounts.delete(this.machine);
    }
  }

  /** Returns undefined to abandon the procedure. */
  *#perform(effect: Effect, primary: Primary): Task<Result | undefined> {
    const { disks, canary } = this.run;
    const own = disks.files.get(primary.copyId)!, mounted = disks.mounts.get(this.machine)!;
    switch (effect.kind) {
      case "change": {
        const value = yield* this.#change(effect.update);
        return isPrimary(primary, value) ? { value } : undefined;
      }
      case "close-export":
        if (this.#ageOf(own).isUninterrupted) this.#uninterrupted.add(own.id);
        if (canary !== "export-left-open") own.key = undefined;
        store(own);
        return {};
      case "inspect-own": {
        const isUninterrupted = this.#uninterrupted.has(own.id) || canary === "rebooted-holder-trusted";
        return { own: { stamp: own.stamp, isUninterrupted } };
      }
      case "inspect-mirrors": {
        const ages: MirrorAge[] = [];
        for (const mirror of effect.mirrors) {
          ages.push((yield* this.#withMirror(mirror, (file) => this.#ageOf(file))) ?? "silent");
        }
        return { ages };
      }
      case "fetch":
        return (yield* this.#fetch(own, effect)) ? {} : { failedId: effect.mirror.id };
      case "replace":
        yield* this.#changeCopies(this.#value, effect.ids);
        return { value: this.#value };
      case "equalize":
        return (yield* this.#equalize(own, effect.mirror)) ? {} : { failedId: effect.mirror.id };
      case "mount":
        return yield* this.#mount(own, effect);
      case "serve":
        return yield* this.#serve(mounted, effect.mirrors);
      case "unmount": {
        disks.mounts.delete(this.machine);
        const isClean = mounted.links!.every((link) => disks.reaches(mounted, link)) &&
          !chance(this.run, 0.2);
        const stamp = canary === "no-stamp-at-unmount" ? own.stamp : nextStamp(mounted);
        const copies = isClean ? [own, ...mounted.links!.map(({ file }) => file)] : [];
        for (const file of copies) store(file, { cached: own.cached, stamp });
        return { isClean: isClean || canary === "always-clean" };
      }
    }
  }

  #ageOf({ key, stamp, firstStamp }: SimFile): CopyAge {
    const isRenewed = stamp !== undefined && !isSameStamp(stamp, firstStamp);
    return {
      stamp,
      isUninterrupted: key !== undefined && (isRenewed || this.run.canary === "any-open-export-wins"),
    };
  }

  *#mount(own: SimFile, { mirrors, identity }: Effect & { kind: "mount" }): Task<Result> {
    const { disks } = this.run, links: Link[] = [];
    this.#uninterrupted.add(own.id);
    store(own, { stamp: own.stamp ?? { ...identity, counter: 0, atMs: 1 } });
    for (const mirror of mirrors) {
      const link = yield* this.#open(mirror, { isContinued: false });
      if (link === undefined || !isSameStamp(link.file.stamp, own.stamp)) return { failedId: mirror.id };
      links.push(link);
    }
    disks.mount({
      own,
      ...identity,
      links,
      bitmaps: new Map(),
      dueStamps: 2,
    });
    return {};
  }

  *#serve(mounted: SimMount, mirrors: readonly MirrorCopy[]): Task<Result> {
    const links: Link[] = [];
    mounted.links = undefined;
    for (const mirror of mirrors) {
      const link = yield* this.#open(mirror, { isContinued: true });
      if (link === undefined || !(mirror.isInSync || (yield* this.#pass(mounted, { link, isLast: true })))) {
        return { failedId: mirror.id };
      }
      links.push(link);
    }
    // The front end repeats its request.
    mounted.request?.done.clear();
    mounted.links = links;
    return {};
  }

  *#equalize({ cached, stamp }: SimFile, mirror: MirrorCopy): Task<boolean> {
    const link = yield* this.#open(mirror, { isContinued: false });
    if (link === undefined) return false;
    if (!mirror.isInSync) store(link.file, { stamp: incompleteStamp(this.run.world.newId()) });
    const isSent = this.run.canary === "no-comparison" ||
      (yield* this.#use(link, (file) => store(file, { cached })));
    return isSent && (yield* this.#use(link, (file) => store(file, { stamp })));
  }

  *#fetch(own: SimFile, { mirror, isOutdated }: Effect & { kind: "fetch" }): Task<boolean> {
    const link = yield* this.#open(mirror, { isContinued: false });
    if (link === undefined) return false;
    const { cached, stamp } = link.file;
    if (isOutdated) store(own, { stamp: incompleteStamp(this.run.world.newId()) });
    for (const fields of [{ cached }, { stamp }]) {
      if (!(yield* this.#use(link, () => {}))) return false;
      store(own, fields);
    }
    this.#uninterrupted.add(own.id);
    return true;
  }

  *#catchUp(mounted: SimMount, mirror: MirrorCopy): Task<boolean> {
    const { world, canary } = this.run, { own, bitmaps } = mounted;
    const link = yield* this.#open(mirror, { isContinued: false });
    if (link === undefined) return false;
    const counts = hasReached(link.file.stamp, bitmaps.get(mirror.id)?.baseline) ||
      canary === "bitmap-trusted";
    if (!counts) bitmaps.delete(mirror.id);
    if (canary !== "no-stamp-before-catch-up") {
      const { counter } = mounted.request?.stamp ?? own.stamp!;
      mounted.dueStamps ||= 1;
      yield 500;
      if (own.stamp!.counter <= counter) return false;
    }
    const stamp = incompleteStamp(world.newId());
    if (!(yield* this.#use(link, (file) => store(file, { stamp })))) return false;
    if (bitmaps.has(mirror.id)) bitmaps.get(mirror.id)!.baseline = stamp;
    return yield* this.#pass(mounted, { link, isLast: false });
  }

  /** Sends a mirror the dirty writes, or all without a bitmap, and then a stamp. */
  *#pass({ own, bitmaps }: SimMount, { link, isLast }: { link: Link; isLast: boolean }): Task<boolean> {
    const { cached } = own, { id } = link.file, clean = bitmaps.get(id)?.clean ?? 0n;
    const stamp = isLast ? own.stamp! : incompleteStamp(this.run.world.newId());
    const send = (file: SimFile) => store(file, { cached: file.cached & clean | cached & ~clean, stamp });
    if (!(yield* this.#use(link, send))) return false;
    bitmaps.set(id, { clean: cached, baseline: stamp });
    return true;
  }

  #open(mirror: MirrorCopy, { isContinued }: { isContinued: boolean }): Task<Link | undefined> {
    return this.#withMirror(mirror, (file) => {
      const isRefused = isContinued
        ? file.key === undefined
        : this.#hasDiverged(file, file.machine.vote!.chosen);
      if (isRefused || this.run.disks.mounts.get(file.machine)?.own === file) return undefined;
      if (file.key === undefined) file.firstStamp = file.stamp;
      store(file);
      file.key = this.run.world.newId();
      return { file, key: file.key };
    });
  }

  /** Runs `work` on a mirror whose export still has the link's key. Returns whether that is known to have happened. */
  *#use({ file: { id, machine: { nodeId } }, key }: Link, work: (file: SimFile) => void): Task<boolean> {
    const isDone = yield* this.#withMirror({ id, nodeId }, (file) => {
      if (file.key === key) work(file);
      return file.key === key;
    });
    return isDone === true;
  }

  #withMirror<T>(
    { id, nodeId }: Pick<MirrorCopy, "id" | "nodeId">,
    work: (file: SimFile) => T,
  ): Task<T | undefined> {
    const { disks, canary } = this.run;
    return this.#call(nodeId, ({ vote, agent }) => {
      const isAdmitted = admits(vote!.chosen, { caller: this.machine.nodeId, copyId: id });
      return agent instanceof MirrorAgent && disks.files.has(id) &&
          (isAdmitted || canary === "any-caller-admitted")
        ? work(disks.files.get(id)!)
        : undefined;
    });
  }

  *#call<T>(nodeId: string, work: (machine: Machine) => T): Task<T | undefined> {
    const { world } = this.run, value = this.#value;
    const { voterId } = world.machines.find((machine) => machine.nodeId === nodeId)!;
    const handle = (machine: Machine) => {
      world.learn(machine, value);
      return work(machine);
    };
    return (yield { voters: [{ id: voterId, nodeId }], handle, isEnough: () => true })[0] as T | undefined;
  }

  *#change(update: Update): Task<Register | undefined> {
    const { world } = this.run;
    const operation = changeRegister(this.#value, { proposer: world.newId(), update });
    const { value, isCurrent } = yield* world.operate(this.machine, operation);
    return isCurrent ? value : undefined;
  }
}
