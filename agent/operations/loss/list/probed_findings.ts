import { type Finding, type Identity, identityOf } from "../core/finding.ts";
import type { Snapshot } from "../core/snapshot.ts";

/** Minimum time between the probes that no operator has asked for, milliseconds. */
export const PROBE_EVERY_MS = 3_600_000;
/** Time after an agent's start before which it does not probe by itself, because the other nodes may be starting too; milliseconds. */
export const FIRST_PROBE_MS = 60_000;
/** Topics that lost packets or a busy node can cause for a moment. */
const FLEETING = ["port", "tunnel", "network", "firewall", "clock", "missing"];

/** Keeps the findings that only probes reveal until the next probes. Times are milliseconds since the epoch. */
export class ProbedFindings {
  #findings: readonly Finding[] = [];
  /** Identities of the findings of the probes before the latest ones. */
  #earlier = new Set<string>();
  /** Names of the nodes that have been live since the latest probes, and of those among them that have answered. */
  #probed = new Set<string>();
  #answered = new Set<string>();
  #probedAtMs: number;
  /** Whether the latest probes have included trials, and whether an earlier finding waits for those of the next ones. */
  #hadTrials = false;
  #areTrialsAwaited = false;

  constructor(nowMs: number) {
    this.#probedAtMs = nowMs - PROBE_EVERY_MS + FIRST_PROBE_MS;
  }

  /** Reports whether it is time to probe, and if so, counts the probes as begun. A clock that is set back does not end the probes. */
  claim(nowMs: number): boolean {
    if (Math.abs(nowMs - this.#probedAtMs) < PROBE_EVERY_MS) return false;
    this.#probedAtMs = nowMs;
    return true;
  }

  /** Whether it takes trial containers and packets of workloads to confirm or refute a finding. */
  get needsTrials(): boolean {
    return this.#areTrialsAwaited || this.#findings.some(needsTrial);
  }

  /** Replaces the findings by those that the probes in `snapshot` have revealed. */
  set(findings: readonly Finding[], { nodes, nowMs, hadTrials }: Snapshot & { hadTrials: boolean }): void {
    this.#hadTrials = hadTrials;
    this.#areTrialsAwaited = false;
    this.#earlier = new Set(this.#findings.map(identityOf));
    this.#findings = findings.map((each) => ({ ...each, probedAtMs: nowMs }));
    this.#answered = new Set(nodes.values().filter(({ probe }) => probe).map(({ name }) => name));
    this.#probed = new Set(nodes.values().filter(({ life }) => life === "live").map(({ name }) => name));
    this.#probedAtMs = nowMs;
  }

  /** Returns the findings. Forgets those about an absent node, which may return repaired. */
  current({ nodes }: Snapshot): readonly Finding[] {
    const live = new Set(nodes.values().filter(({ life }) => life === "live").map(({ name }) => name));
    const gone = this.#probed.difference(live);
    if (gone.size === 0) return this.#findings;
    this.#probed = this.#probed.difference(gone);
    this.#answered = this.#answered.difference(gone);
    return this.#findings = this.#findings.filter(({ subject }) => !gone.has(subject));
  }

  /** Reports whether a finding may be an accident of one moment, because the probes before did not show it. */
  isUnconfirmed(finding: Identity): boolean {
    const key = identityOf(finding);
    return FLEETING.includes(finding.topic) && !this.#earlier.has(key) &&
      this.#findings.some((each) => identityOf(each) === key);
  }

  /** Reports whether the latest probes would have shown an earlier finding. If they lacked the trials for it, the next ones have these. */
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
  return ["runtime", "network", "firewall"].includes(topic) || /^(published|mirrors) /.test(aspect);
}
