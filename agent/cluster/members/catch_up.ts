import type { Record } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { HostPort } from "../../config.ts";
import type { IdentityProver } from "../peer/handshake/transcript.ts";
import { DENIED_PREFIX } from "../records/core/record.ts";
import type { KeysId } from "./cluster_keyring.ts";
import { EnrolError, type Enrolment, requestEnrolment } from "./enrol_client.ts";

/** Maximum number of concurrent requests to members. Further requests wait. */
export const MAX_CONCURRENT_REQUESTS = 32;

export interface CatchUpOptions {
  node: { id: string; name: string; instanceId?: string };
  identity: IdentityProver;
  /** Digest of the member records that this node has; see `memberDigest`. */
  recordsDigest: bigint;
  /** Version and digest of this node's current cluster keys. */
  keysId: KeysId;
  isMember: (nodeId: string) => boolean;
  isDenied: (nodeId: string) => boolean;
  /** Merges records of members and revoked nodes into this node's copy. */
  merge: (records: Record[]) => Promise<unknown>;
  /** Aborts pending requests. */
  signal: AbortSignal;
  log: Log;
}

export interface CaughtUp {
  /** Responses of members, without those of revoked nodes. */
  answers: Enrolment[];
  /** Whether a member reports that this node was revoked. */
  isRevoked: boolean;
  /** Number of members that report that another machine runs with this node's identity. */
  cloneReports: number;
  /**
   * Ids of nodes that have revoked each other, if neither side has a majority. In that case, this node cannot
   * tell whom to trust, and has ignored the responses of all members.
   */
  disputed: string[];
}

/**
 * Fetches records and keys from members, in case they have changed while this node was offline. First decides
 * which nodes were revoked (see {@linkcode judgeDenials}), then ignores all responses from revoked nodes and
 * all records signed by them.
 */
export async function catchUp(addresses: readonly HostPort[], options: CatchUpOptions): Promise<CaughtUp> {
  const { isMember, isDenied, merge, log } = options;
  const places = new Semaphore(MAX_CONCURRENT_REQUESTS);
  const denying: string[] = [];
  const reportingClone: string[] = [];
  const answers = await Promise.all(
    addresses.map((address) =>
      places.run(() => requestEnrolment(address, options)).catch((error) => {
        if (error instanceof EnrolError && error.refusal === "denied") denying.push(error.by ?? "");
        else if (error instanceof EnrolError && error.refusal === "clone") {
          reportingClone.push(error.by ?? "");
        } else {
          log.debug("cannot fetch the cluster's keys from a member", {
            ...address,
            reason: reasonOf(error),
          });
        }
      })
    ),
  );
  const given = answers.filter((answer) => answer !== undefined);
  const reported = given.flatMap(({ nodeId: reporter, records }) =>
    records.filter(isDenial).filter(({ writer }) => !isDenied(writer))
      .map(({ key, writer }) => ({ target: key.slice(DENIED_PREFIX.length), writer, reporter }))
  );
  const { revoked, disputed } = judgeDenials(reported, addresses.length);
  if (disputed.length > 0) return { answers: [], isRevoked: false, cloneReports: 0, disputed };
  const isTrusted = (nodeId: string) => !revoked.has(nodeId) && isMember(nodeId);
  const trusted = () => given.filter(({ nodeId }) => isTrusted(nodeId));
  const received = () =>
    trusted().flatMap(({ records }) => records).filter(({ writer }) => !revoked.has(writer));
  // Merge the revocation records first, so that a node that reports its own revocation is no longer trusted
  // below.
  await merge(received().filter(isDenial));
  const valid = trusted();
  await merge(received());
  const cloneReports = new Set(reportingClone.filter(isTrusted)).size;
  return { answers: valid, isRevoked: denying.some(isTrusted), cloneReports, disputed };
}

function isDenial({ key }: Record): boolean {
  return key.startsWith(DENIED_PREFIX);
}

/** A claim that a node has been revoked, as found in another member's response. All fields are node ids. */
export interface ReportedDenial {
  /** Id of the node that is said to have been revoked. */
  target: string;
  /** The node that signed the revocation. */
  writer: string;
  /**
   * The node that told this node about the revocation. Unlike `writer`, it cannot be faked: a revoked node
   * can sign a record with a newly created identity, but must use its real identity to respond to a call.
   */
  reporter: string;
}

export interface Verdict {
  revoked: ReadonlySet<string>;
  /** Nodes that revoke each other, without a majority for either side. */
  disputed: string[];
}

/**
 * Decides which nodes were revoked, based on the denials (revocation records) that members have reported.
 * `asked` is the number of members that were asked. Some of them may be revoked and lie.
 *
 * A denial is valid if neither the node that signed it nor the member that reported it is the target of
 * another denial. Denials that a revoked node signed or reported are void. If nodes revoke each other, a
 * denial is valid only if more than half of the asked members report it.
 */
export function judgeDenials(denials: readonly ReportedDenial[], asked: number): Verdict {
  const revoked = new Set<string>();
  // Ignore a revocation record that the revoked node itself signed or reported. A node could otherwise use
  // such a record to dispute or preempt its real revocation.
  let open = denials.filter(({ target, writer, reporter }) => target !== writer && target !== reporter);
  for (;;) {
    const byTarget = Map.groupBy(open, ({ target }) => target);
    const having = (holds: (reports: ReportedDenial[]) => boolean) =>
      [...byTarget].filter(([, reports]) => holds(reports)).map(([target]) => target);
    const unchallenged = having((reports) =>
      reports.some(({ writer, reporter }) => !byTarget.has(writer) && !byTarget.has(reporter))
    );
    const decided = unchallenged.length > 0
      ? unchallenged
      : having((reports) => new Set(reports.map(({ reporter }) => reporter)).size * 2 > asked);
    if (decided.length === 0) {
      const sources = new Set(open.flatMap(({ writer, reporter }) => [writer, reporter]));
      return { revoked, disputed: [...byTarget.keys()].filter((target) => sources.has(target)) };
    }
    for (const target of decided) revoked.add(target);
    open = open.filter(({ target, writer, reporter }) =>
      ![target, writer, reporter].some((nodeId) => revoked.has(nodeId))
    );
  }
}
