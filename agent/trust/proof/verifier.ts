import { sleep } from "../../../runtime/lib/async.ts";
import { type IdentityClaim, isSameBytes, verifyClaim } from "../beacon/identity.ts";
import {
  type CheckpointBody,
  contradiction,
  contradictionBetween,
  type ProofBody,
  ZERO_HASH,
} from "./body.ts";
import { type ProofEntry, type ReadEntry, readLine } from "./entry.ts";
import { RunTally } from "./tally.ts";

/** Result of the verification of a proof log. */
export type ProofVerdict =
  | { result: "VALID"; summary: ProofSummary }
  /**
   * `line` is the number of the invalid line, from 1. `seq` is the sequence number in the invalid proof or, if that could not be
   * read, the expected number.
   */
  | { result: "INVALID"; reason: string; line?: number; seq?: number }
  | { result: "UNKNOWN"; reason: string };

/** Summary of a valid proof log. */
export interface ProofSummary {
  readonly first: ProofBody;
  readonly last: ProofBody;
  readonly lastHash: string;
  /** Number of proofs (signed reports of resource use) that the log contains. */
  readonly count: number;
  /** Number of earlier proofs that were dropped from the proof log and replaced by a checkpoint. */
  readonly dropped: number;
  /** Total CPU time of all recorded runs, microseconds. */
  readonly cpuUs: number;
  /** Total duration of all runs of the workload that its proof log records, in milliseconds. */
  readonly wallMs: number;
}

/**
 * A proof (a signed report of resource use) that a node has announced in its published state. The workload's
 * proof log must contain it, unless a checkpoint has already replaced it.
 */
export interface AnnouncedProof {
  hash: string;
  seq: number;
}

/** Expected properties of a proof log, against which it is verified. */
export interface VerifierOptions {
  /** Identity of the node that signed the proofs; without it, the result is UNKNOWN. */
  claim?: IdentityClaim;
  workload?: string;
  /** Expected hash of the last entry in the proof log, if known. */
  lastHash?: string;
  announced?: AnnouncedProof;
  /** Hash of the proof to verify; the result is UNKNOWN if the log does not contain it. */
  wantedHash?: string;
}

/**
 * Verifies a proof log line by line: form, hash, signature, signer, hash chain and consistency. Stops at the first invalid
 * line. The caller pushes the lines, so that it can yield to the event loop in between.
 */
class LogVerifier {
  readonly #options: VerifierOptions;
  readonly #keys: readonly Uint8Array[] = [];
  #verdict?: ProofVerdict;
  #line = 0;
  /**
   * Index in `#keys` of the node's key that signed the latest verified proof. Later proofs must not be signed
   * with an earlier key, because a key rotation has retired it.
   */
  #keyIndex = 0;
  #first?: ProofEntry;
  #last?: ProofEntry;
  #checkpoint?: CheckpointBody;
  #hasWanted = false;
  #hasAnnounced = false;
  #count = 0;
  readonly #tally = new RunTally();

  constructor(options: VerifierOptions) {
    this.#options = options;
    if (options.claim === undefined) {
      this.#verdict = { result: "UNKNOWN", reason: "the node's key is not known" };
      return;
    }
    const claim = verifyClaim(options.claim);
    if ("keys" in claim) this.#keys = claim.keys;
    else this.#verdict = { result: "INVALID", reason: `the node's identity is invalid: ${claim.reason}` };
  }

  /**
   * Verifies the next line, which must not include the line feed. Returns false once the verdict is final,
   * after which further lines are ignored.
   */
  push(line: string): boolean {
    if (this.#verdict !== undefined) return false;
    this.#line++;
    const read = readLine(line);
    const problem = "reason" in read ? read.reason : this.#signerProblem(read) ??
      ("entry" in read ? this.#take(read.entry) : this.#bridge(read.checkpoint.body));
    if (problem === undefined) return true;
    const seq = "entry" in read ? read.entry.body.seq : this.#nextSeq;
    this.#verdict = { result: "INVALID", reason: problem, line: this.#line, seq };
    return false;
  }

  /** Returns the result of verifying the proof log. Call this after the last line. */
  finish(): ProofVerdict {
    if (this.#verdict !== undefined) return this.#verdict;
    const { lastHash, announced, wantedHash } = this.#options;
    const [first, last] = [this.#first, this.#last];
    if (first === undefined || last === undefined) {
      return { result: "UNKNOWN", reason: "there are no proofs" };
    }
    if (this.#checkpoint !== undefined) return this.#invalid("nothing follows the checkpoint");
    if (lastHash !== undefined && last.hash !== lastHash) {
      return this.#invalid("it does not end with the newest proof that was made");
    }
    if (announced !== undefined && !this.#hasAnnounced) {
      return this.#invalid("a proof that its node announced is missing");
    }
    if (wantedHash !== undefined && !this.#hasWanted) {
      return { result: "UNKNOWN", reason: "no proof that is kept has this hash" };
    }
    return {
      result: "VALID",
      summary: {
        first: first.body,
        last: last.body,
        lastHash: last.hash,
        count: this.#count,
        dropped: last.body.seq - this.#count,
        cpuUs: this.#tally.cpuUs,
        wallMs: this.#tally.wallMs,
      },
    };
  }

  get #nextSeq(): number {
    return (this.#last?.body.seq ?? 0) + 1;
  }

  #invalid(reason: string): ProofVerdict {
    return { result: "INVALID", reason, line: this.#line, seq: this.#nextSeq };
  }

  #signerProblem(read: ReadEntry): string | undefined {
    const index = this.#keys.findIndex((each) => isSameBytes(each, read.key));
    if (index < 0) return "it is signed by a key that is not the node's";
    if (index < this.#keyIndex) return "it is signed by a key that the node had already replaced";
    // A checkpoint is signed later than the proofs that follow it.
    if ("entry" in read) this.#keyIndex = index;
    return undefined;
  }

  #take(entry: ProofEntry): string | undefined {
    const { body } = entry;
    const problem = this.#chainProblem(entry) ?? contradiction(body) ??
      (this.#last && contradictionBetween(this.#last.body, body));
    if (problem !== undefined) return problem;
    this.#tally.add(body);
    this.#hasAnnounced ||= entry.hash === this.#options.announced?.hash;
    this.#hasWanted ||= entry.hash === this.#options.wantedHash;
    this.#count++;
    this.#first ??= entry;
    this.#last = entry;
    this.#checkpoint = undefined;
    return undefined;
  }

  #chainProblem({ body, spec }: ProofEntry): string | undefined {
    const { claim, workload } = this.#options;
    if (body.node !== claim!.nodeId) return "it belongs to another node";
    if (workload !== undefined && body.workload !== workload) return "it belongs to another workload";
    const checkpoint = this.#checkpoint;
    const expected = checkpoint === undefined
      ? { seq: this.#nextSeq, prev: this.#last?.hash ?? ZERO_HASH }
      : { seq: checkpoint.to_seq + 1, prev: checkpoint.through };
    if (body.seq !== expected.seq) return `it is number ${body.seq} where ${expected.seq} was expected`;
    if (body.prev !== expected.prev) return "it does not follow from the proof before";
    if ((spec !== undefined) !== (body.seq === 1)) {
      return spec === undefined ? "the first proof lacks the spec" : "only the first proof carries the spec";
    }
    return undefined;
  }

  /**
   * Validates a checkpoint, the entry that replaces a range of old proofs in a proof log. Returns the reason
   * if it is invalid. A log has at most one checkpoint, directly after the first proof.
   */
  #bridge(checkpoint: CheckpointBody): string | undefined {
    const last = this.#last;
    if (last === undefined || last !== this.#first || this.#checkpoint !== undefined) {
      return "a checkpoint is not directly after the first proof";
    }
    if (checkpoint.node !== last.body.node || checkpoint.workload !== last.body.workload) {
      return "the checkpoint belongs to another node or workload";
    }
    if (checkpoint.prev !== last.hash || checkpoint.from_seq !== last.body.seq + 1) {
      return "the checkpoint does not follow from the first proof";
    }
    if (checkpoint.to_seq < checkpoint.from_seq) return "the checkpoint covers no proofs";
    if (checkpoint.at_ms < last.body.at_ms) return "the checkpoint is older than the first proof";
    const seq = this.#options.announced?.seq ?? 0;
    this.#hasAnnounced ||= seq >= checkpoint.from_seq && seq <= checkpoint.to_seq;
    this.#checkpoint = checkpoint;
    this.#tally.add(checkpoint);
    return undefined;
  }
}

/** Verifies a whole proof log synchronously. */
export function verifyLines(lines: Iterable<string>, options: VerifierOptions): ProofVerdict {
  const verifier = new LogVerifier(options);
  for (const line of lines) if (!verifier.push(line)) break;
  return verifier.finish();
}

/** Number of lines that are verified before yielding to the event loop. Verifying them takes a few milliseconds. */
const PORTION_LINES = 32;

/** Verifies a whole proof log in batches, yielding to the event loop in between. */
export async function verifyInPortions(
  lines: readonly string[],
  options: VerifierOptions,
): Promise<ProofVerdict> {
  const verifier = new LogVerifier(options);
  for (const [i, line] of lines.entries()) {
    if (!verifier.push(line)) break;
    if (i % PORTION_LINES === PORTION_LINES - 1) await sleep(0);
  }
  return verifier.finish();
}
