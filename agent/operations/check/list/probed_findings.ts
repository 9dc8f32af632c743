import { isOneOf } from "../../../../runtime/lib/one_of.ts";
import { type Finding, type Identity, identityOf } from "../core/finding.ts";
import type { Snapshot } from "../core/snapshot.ts";

/** Minimum interval between automatic probes, which no operator has asked for, in milliseconds. */
export const PROBE_EVERY_MS = 3_600_000;
/**
 * Delay after the agent's start before the first automatic probe, in milliseconds. The other nodes may still
 * be starting too.
 */
export const FIRST_PROBE_MS = 60_000;
/** Topics of the health check's results that can appear briefly because of packet loss or a busy node. */
const TRANSIENT_TOPICS = ["port", "tunnel", "network", "firewall", "clock", "missing"];

/**
 * Caches the check results that only health probes can reveal, until the next round of probes. Times are in
 * milliseconds since the Unix epoch.
 */
export class ProbedFindings {
  #findings: readonly Finding[] = [];
  /** Keys that identify the problems that the previous round of health probes has found. */
  #earlier = new Set<string>();
  /**
   * Names of the nodes that were probed in the latest health check and have stayed live since. `#answered` is
   * the subset that responded.
   */
  #probed = new Set<string>();
  #answered = new Set<string>();
  #probedAtMs: number;
  /**
   * Whether the latest health probes included starting test containers. `#areTrialsAwaited` says whether the
   * next probes must include them, to recheck a problem that was found earlier.
   */
  #hadTrials = false;
  #areTrialsAwaited = false;

  constructor(nowMs: number) {
    this.#probedAtMs = nowMs - PROBE_EVERY_MS + FIRST_PROBE_MS;
  }

  /**
   * Returns whether the next round of health probes is due. If it is, records the current time as the start
   * of that round. Rounds continue even if the clock is set back.
   */
  claim(nowMs: number): boolean {
    if (Math.abs(nowMs - this.#probedAtMs) < PROBE_EVERY_MS) return false;
    this.#probedAtMs = nowMs;
    return true;
  }

  /**
   * Whether the next probes must start test containers and send test packets from a workload's network, to
   * confirm or refute a finding.
   */
  get needsTrials(): boolean {
    return this.#areTrialsAwaited || this.#findings.some(needsTrial);
  }

  /** Replaces the cached check results with those from a new round of health probes. */
  set(findings: readonly Finding[], { nodes, nowMs, hadTrials }: Snapshot & { hadTrials: boolean }): void {
    this.#hadTrials = hadTrials;
    this.#areTrialsAwaited = false;
    this.#earlier = new Set(this.#findings.map(identityOf));
    this.#findings = findings.map((each) => ({ ...each, probedAtMs: nowMs }));
    this.#answered = new Set(nodes.values().filter(({ probe }) => probe).map(({ name }) => name));
    this.#probed = new Set(nodes.values().filter(({ life }) => life === "live").map(({ name }) => name));
    this.#probedAtMs = nowMs;
  }

  /**
   * Returns the cached results of the last health probes. Drops the results about any node that has become
   * unreachable, because it may come back repaired.
   */
  current({ nodes }: Snapshot): readonly Finding[] {
    const live = new Set(nodes.values().filter(({ life }) => life === "live").map(({ name }) => name));
    const gone = this.#probed.difference(live);
    if (gone.size === 0) return this.#findings;
    this.#probed = this.#probed.difference(gone);
    this.#answered = this.#answered.difference(gone);
    return this.#findings = this.#findings.filter(({ subject }) => !gone.has(subject));
  }

  /**
   * Returns whether a problem that the health probes found may be a transient glitch, because the previous
   * round of probes did not find it.
   */
  isUnconfirmed(finding: Identity): boolean {
    const key = identityOf(finding);
    return TRANSIENT_TOPICS.includes(finding.topic) && !this.#earlier.has(key) &&
      this.#findings.some((each) => identityOf(each) === key);
  }

  /**
   * Returns whether the latest health probes covered a problem that was reported earlier, so that they would
   * have found it if it still existed.
   *
   * Some problems can only be found by starting test containers. If the latest probes ran without test
   * containers, this returns false for such a problem, and requests test containers for the next probes.
   */
  hasSeen(earlier: Identity, { nodes, volumes }: Snapshot): boolean {
    if (needsTrial(earlier) && !this.#hadTrials) {
      this.#areTrialsAwaited = true;
      return false;
    }
    const { subject } = earlier;
    const holder = volumes.find(({ register }) => register.name === subject)?.register.holder;
    const node = nodes.values().find(({ id, name, life }) =>
      life !== "revoked" && (name === subject || id === holder)
    );
    return node === undefined ? this.#answered.size > 0 : this.#answered.has(node.name);
  }
}

function needsTrial({ topic, aspect = "" }: Identity): boolean {
  return isOneOf(topic, ["runtime", "network", "firewall"]) || /^(published|mirrors) /.test(aspect);
}
