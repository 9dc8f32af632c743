import assert from "node:assert/strict";
import { TICK_MS, TICKS_PER_TOUCH } from "../../../agent/operations/history/recorder.ts";
import type { Machine } from "./machine.ts";
import { scheduler } from "./os/scheduler.ts";
import { ask, NOTICED_MS } from "./reports.ts";
import { record, seconds } from "./timeline.ts";
import type { World } from "./world.ts";

/** By how much one outage in an incident may differ from the client's wait, milliseconds: a heartbeat, and the spread of the news. */
const TOLERANCE_MS = 8_000;
/** By how much it may be longer if only an agent was away: the time until each node has asked the mirrors whether writes go on. */
const UNATTENDED_MS = 30_000;
/** Time before its round at which an outage may begin if no majority has watched it, milliseconds. Only the disks tell then. */
const UNWATCHED_MS = 60_000;
/** Interval at which an agent leaves a sign of life on its disk, milliseconds. */
const TOUCH_MS = TICKS_PER_TOUCH * TICK_MS;
/** The words of an incident which counts from the last sign of life on a disk, and says that this is only a bound. */
const UNSEEN = "went down at this time or later";
/** Time after its return in which a node has replaced its own account by that of the others, milliseconds. */
const CORRECTED_MS = 2 * TICK_MS;

/** An incident as `apps --json` prints it. */
interface Incident {
  kind: string;
  count: number;
  outageMs: number;
  failure: string;
  endedAt: string | null;
}

/** Compares the incidents that a round adds on each machine with what the client has seen in it. */
export class IncidentAudit {
  readonly #world: World;
  readonly #known = new Map<Machine, Incident[]>();
  /** The accounts of all machines after all earlier rounds. */
  #audited: Incident[] = [];
  #interruptedMs: number;
  #rolledBackMs = 0;
  #skippedMs = scheduler.skippedMs;
  #checkedMs = scheduler.nowMs;

  constructor(world: World) {
    this.#world = world;
    this.#interruptedMs = world.database.interruptedMs;
  }

  /** Asserts that no new incident is longer than the client's waits, and that they cover a long wait. All machines must be healthy. */
  async check({ longestWaitMs, isWatched }: { longestWaitMs: number; isWatched: boolean }): Promise<void> {
    await this.#world.pass(CORRECTED_MS);
    const { database, machines } = this.#world, waitedMs = database.interruptedMs - this.#interruptedMs;
    const excessMs = machines.some(({ agentLeftMs }) => agentLeftMs >= this.#checkedMs)
      ? UNATTENDED_MS
      : TOLERANCE_MS;
    const leapMs = scheduler.skippedMs - this.#skippedMs;
    const roundMs = scheduler.nowMs - this.#checkedMs + leapMs;
    this.#skippedMs = scheduler.skippedMs;
    [this.#interruptedMs, this.#checkedMs] = [database.interruptedMs, scheduler.nowMs];
    const rolledBackMs = machines.reduce((sum, each) => sum + each.rolledBackMs, 0);
    const unseenMs = TOUCH_MS + rolledBackMs - this.#rolledBackMs;
    this.#rolledBackMs = rolledBackMs;
    const earlier = this.#audited = [...this.#audited, ...this.#known.values()].flat();
    for (const machine of machines) {
      // A machine dates what it has missed by its own clock, which can be behind by the whole leap at its return.
      const added = await this.#readAdded(machine, { earlier, roundMs: roundMs + leapMs });
      for (const { failure, outageMs } of added) {
        record(machine.name, `incident: ${seconds(outageMs)}: ${failure}`);
      }
      const claim = (ms: number) =>
        `${machine.name} reports an outage of ${seconds(ms)}, but the client has waited for ${
          seconds(waitedMs)
        }`;
      for (const { outageMs, count, failure } of added) {
        const maxMs = waitedMs + count * excessMs + (failure.includes(UNSEEN) ? unseenMs : 0);
        assert(
          outageMs <= (isWatched ? maxMs : roundMs + UNWATCHED_MS),
          claim(outageMs),
        );
      }
      const totalMs = added.reduce((sum, { outageMs }) => sum + outageMs, 0);
      if (isWatched && longestWaitMs >= NOTICED_MS) {
        assert(totalMs >= longestWaitMs - TOLERANCE_MS, claim(totalMs));
      }
    }
  }

  /** Returns the round's incidents, and what its relapses have added to known ones. Asserts that no older incident has grown. */
  async #readAdded(
    machine: Machine,
    { earlier, roundMs }: { earlier: readonly Incident[]; roundMs: number },
  ): Promise<Incident[]> {
    const { incidents }: { incidents: Incident[] } = await ask(machine, "apps shop");
    const own = this.#known.get(machine) ?? [], known = new Set(own);
    this.#known.set(machine, incidents);
    const take = (isSame: (each: Incident) => boolean) => {
      const found = known.values().find(isSame);
      return found && known.delete(found) ? found : undefined;
    };
    const changed = incidents.filter((now) => !take((each) => isEqual(each, now)));
    // After a gap, a node takes or combines the accounts of others, also of earlier rounds. Those have ended before the calm.
    const calmMs = Date.now() + machine.clockOffsetMs - roundMs - CORRECTED_MS / 2;
    const isOld = ({ endedAt }: Incident) => endedAt !== null && Date.parse(endedAt) < calmMs;
    for (const { kind, outageMs, failure } of changed.filter(isOld)) {
      const account = earlier.find((each) => each.kind === kind && each.outageMs >= outageMs);
      assert(account, `${machine.name} reports ${seconds(outageMs)} for an earlier round: ${failure}`);
    }
    return changed.filter((now) => !isOld(now)).map((now) => {
      const { outageMs = 0, count = 0 } = take(({ kind, count }) => kind === now.kind && count < now.count) ??
        {};
      return { ...now, outageMs: now.outageMs - outageMs, count: now.count - count };
    });
  }
}

function isEqual(a: Incident, b: Incident): boolean {
  return a.failure === b.failure && a.outageMs === b.outageMs;
}
