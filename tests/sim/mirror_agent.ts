import { nextChange } from "../../agent/mirrors/core/copy_plan.ts";
import {
  type Effect,
  join,
  mirrorsToKeep,
  mount,
  narrow,
  type Procedure,
  type Result,
  unmount,
} from "../../agent/mirrors/core/protocol.ts";
import {
  addCopy,
  admits,
  fateOfFile,
  holds,
  markInSync,
  promote,
  removeCopy,
  type Tenure,
} from "../../agent/mirrors/core/steps.ts";
import { nextCopy } from "../../agent/volumes/core/epochs.ts";
import { copiesOf, mirrorsInSync } from "../../agent/volumes/core/mirroring.ts";
import {
  changeRegister,
  type MirrorCopy,
  readRegister,
  type Register,
  type Update,
} from "../../agent/volumes/core/register.ts";
import type { Link, MirrorDisks, SimFile } from "./mirror_disks.ts";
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
  | "always-clean";

/** What the agents of a run share. */
export interface MirrorRun {
  world: RegisterWorld;
  disks: MirrorDisks;
  canary?: MirrorCanary;
  /** Whether agents act on false suspicions. */
  isStormy: boolean;
}

/** An agent that drives the real procedures and steps. */
export class MirrorAgent {
  constructor(readonly run: MirrorRun, readonly machine: Machine) {}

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
      for (const file of disks.files.values()) {
        if (file.machine !== machine || fateOfFile(file, value) === "keep") continue;
        file.key = undefined;
        disks.files.delete(file.id);
      }
      if (value.holder === machine.nodeId) yield* this.#hold(value);
      else if (this.#chance(0.03)) yield* this.#change(this.#promotion(value));
    }
  }

  #promotion({ holder: from }: Register): Update {
    const to = this.machine.nodeId;
    return (current) => {
      const own = copiesOf(current).find(({ nodeId }) => nodeId === to);
      const isCareless = own !== undefined && this.run.canary === "any-copy-promoted";
      return promote({ from, to })(isCareless ? markInSync(current, own.id)(current)! : current);
    };
  }

  *#hold(value: Register): Task<unknown> {
    const { disks, canary } = this.run;
    const mounted = disks.mounts.get(this.machine);
    if (mounted === undefined) return yield* this.#drive(value, mount(value, () => !this.#chance(0.1)));
    if (mounted.links === undefined) {
      return yield* this.#drive(
        value,
        narrow(value, mirrorsInSync(value).map(({ id }) => id)),
      );
    }
    const ids = (links: Link[]) => links.map(({ file }) => file.id);
    const failed = mounted.links.filter((link) => !disks.reaches(mounted, link) || this.#chance(0.02));
    const kept = mirrorsToKeep(value, { served: ids(mounted.links), failed: ids(failed) });
    if (canary === "dropped-before-vote") {
      mounted.links = mounted.links.filter((link) => !failed.includes(link));
    }
    if (kept !== undefined) return yield* this.#drive(value, narrow(value, kept));
    if (this.#chance(0.05)) return yield* this.#drive(value, unmount(value));
    const behind = copiesOf(value).filter(({ isInSync }) => !isInSync);
    yield* this.#changeCopies(value, behind.filter(() => this.#chance(0.2)).map(({ id }) => id));
    if (behind.length === 0 || !(yield* this.#send(value, behind[0]))) return;
    if (canary === "in-sync-before-served") yield* this.#change(markInSync(value, behind[0].id));
    yield* this.#drive(value, join(value, behind[0]));
  }

  *#changeCopies(value: Register, overdue: string[]): Task {
    const { world, disks } = this.run;
    const sites = world.machines.map(({ nodeId: id }) => ({
      id,
      name: id,
      isEligible: true,
      hasGroup: false,
    }));
    const change = nextChange(value, { sites, gone: [], overdue });
    if (change?.kind === "remove") yield* this.#change(removeCopy(value, change.id));
    if (change?.kind !== "add" || change.sites.length === 0) return;
    const [{ id: nodeId }] = change.sites, id = world.newId();
    const create = (machine: Machine) =>
      disks.files.set(id, { ...nextCopy(value, id), machine, flushed: 0n, cached: 0n });
    if (yield* this.#call(nodeId, create)) {
      yield* this.#change(addCopy(value, { id, nodeId, nodeName: nodeId }));
    }
  }

  *#drive(tenure: Tenure, procedure: Procedure<unknown>): Task {
    let epoch = 0;
    for (let step = procedure.next(); !step.done;) {
      const result = yield* this.#perform(step.value, { ...tenure, epoch });
      if (result === undefined) return;
      epoch = result.value?.epoch ?? epoch;
      step = procedure.next(result);
    }
  }

  /** Returns undefined to abandon the procedure. */
  *#perform(effect: Effect, tenure: Tenure & { epoch: number }): Task<Result | undefined> {
    const { disks, canary } = this.run;
    const own = disks.files.get(tenure.copyId)!, mounted = disks.mounts.get(this.machine)!;
    switch (effect.kind) {
      case "change": {
        const value = yield* this.#change(effect.update);
        return holds(tenure, value) ? { value } : undefined;
      }
      case "close-export":
        if (canary !== "export-left-open") own.key = undefined;
        own.flushed = own.cached;
        return {};
      case "equalize":
        return canary === "no-comparison" || (yield* this.#send(tenure, effect.mirror))
          ? {}
          : { failedId: effect.mirror.id };
      case "mount":
      case "serve":
        return yield* this.#connect(effect, { own, epoch: tenure.epoch });
      case "unmount": {
        disks.mounts.delete(this.machine);
        const isClean = mounted.links!.every((link) => disks.reaches(mounted, link)) && !this.#chance(0.2);
        if (isClean) {
          for (const { file } of mounted.links!) file.flushed = file.cached = own.flushed = own.cached;
        }
        return { isClean: isClean || canary === "always-clean" };
      }
    }
  }

  *#connect(
    { kind, mirrors }: Effect & { kind: "mount" | "serve" },
    { own, epoch }: { own: SimFile; epoch: number },
  ): Task<Result> {
    const { disks } = this.run;
    const mounted = disks.mounts.get(this.machine)!;
    if (kind === "serve") mounted.links = undefined;
    const links: Link[] = [];
    for (const mirror of mirrors) {
      const link = mirror.isInSync
        ? yield* this.#open(mirror, { isContinued: kind === "serve" })
        : yield* this.#send({ copyId: own.id }, mirror);
      if (link === undefined) return { failedId: mirror.id };
      links.push(link);
    }
    if (kind === "mount") disks.mount({ own, epoch, links });
    else {
      // The front end repeats its request.
      mounted.request?.done.clear();
      mounted.links = links;
    }
    return {};
  }

  /** Makes a mirror equal to the holder's copy as it is at the start. */
  *#send({ copyId }: Pick<Tenure, "copyId">, mirror: MirrorCopy): Task<Link | undefined> {
    const { cached } = this.run.disks.files.get(copyId)!;
    const link = yield* this.#open(mirror, { isContinued: false });
    return link && (yield* this.#withMirror(mirror, (file) => {
      if (file.key !== link.key) return undefined;
      file.flushed = file.cached = cached;
      return link;
    }));
  }

  #open(mirror: MirrorCopy, { isContinued }: { isContinued: boolean }): Task<Link | undefined> {
    return this.#withMirror(mirror, (file) => {
      if (this.run.disks.mounts.get(file.machine)?.own === file || (isContinued && file.key === undefined)) {
        return undefined;
      }
      file.key = this.run.world.newId();
      return { file, key: file.key };
    });
  }

  #withMirror<T>({ id, nodeId }: MirrorCopy, work: (file: SimFile) => T): Task<T | undefined> {
    const { disks, canary } = this.run;
    return this.#call(nodeId, ({ vote }) => {
      const isAdmitted = admits(vote!.chosen, { caller: this.machine.nodeId, copyId: id });
      return disks.files.has(id) && (isAdmitted || canary === "any-caller-admitted")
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

  #chance(probability: number): boolean {
    return this.run.isStormy && this.run.world.random.float() < probability;
  }
}
