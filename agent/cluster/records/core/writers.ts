import { kindOf } from "./quotas.ts";
import { DENIED_PREFIX, MEMBER_PREFIX, REQUEST_PREFIX, type SignedRecord } from "./record.ts";
import type { RecordTable } from "./table.ts";

/** What happens to a record when its writer is revoked. An operator is asked to confirm all but those that are `kept`. */
export type Treatment = "suspended" | "listed" | "kept";

/**
 * Treatment by the first part of a record's key; docs/explanations/security.md has the reasons. All other kinds are suspended:
 * among them API tokens, image names and schedules.
 */
const TREATMENTS: ReadonlyMap<string, Treatment> = new Map([
  // Running workloads need these to restart or fail over, and clients to reach them and the API.
  ...[
    "app",
    "app-revision",
    "content",
    "secret",
    "registry",
    "domain-certificate",
    "acme-account",
    "certificate",
    "pool/subnets",
  ]
    .map((kind) => [kind, "listed"] as const),
  // Agents write these on their own, about things that exist.
  ...["member", "denied", "volume", "backup", "backup-key", "folder", "app-rollout", "schedule-run"]
    .map((kind) => [kind, "kept"] as const),
  ...[
    "alert",
    "app-folders",
    "app-home",
    "app-hostnames",
    "webhook/problem",
    "certificate-order",
    "certificate-request",
    "eviction",
    "failback",
    "home",
    "left",
    "moved-away",
    "offsite/progress",
    "offsite/recovery",
    "proxy",
    "node-addresses",
    "read-folder",
    "subnet",
    "tunnel",
  ]
    .map((kind) => [kind, "kept"] as const),
]);

/** Decides whose records a node accepts, and which of its records are suspended because a revoked node wrote them. */
export class Writers {
  readonly #table: RecordTable;
  readonly #selfId: string;
  readonly #isEnforced: () => boolean;

  /** `isEnforced` reports whether the cluster has enrolment. Without it, every node that is not revoked may write. */
  constructor(table: RecordTable, { selfId, isEnforced }: { selfId: string; isEnforced: () => boolean }) {
    this.#table = table;
    this.#selfId = selfId;
    this.#isEnforced = isEnforced;
  }

  isRevoked(nodeId: string): boolean {
    return this.#table.get(DENIED_PREFIX + nodeId)?.value !== undefined;
  }

  /** Reports whether a node is this one, or another member. */
  mayWrite(nodeId: string): boolean {
    if (nodeId === this.#selfId) return true;
    if (this.isRevoked(nodeId)) return false;
    return !this.#isEnforced() || this.#table.get(MEMBER_PREFIX + nodeId)?.value !== undefined;
  }

  /** Returns the treatment of a record if the node that has signed it is revoked. */
  treatmentOf({ key, version: { writer } }: SignedRecord): Treatment {
    if (!key.startsWith(REQUEST_PREFIX)) return treatmentOfKind(key);
    // A node stores the requests of its own workloads, and of those of lost nodes. Any other request has never run.
    const [, nodeId] = key.split("/");
    return nodeId === writer || this.isRevoked(nodeId) ? "kept" : "suspended";
  }

  /**
   * Returns the id of the former member that wrote a record which an operator must confirm; undefined for all other records. This
   * node can learn of a revocation before it receives the records that another member has signed again.
   */
  unconfirmedWriter(record: SignedRecord): string | undefined {
    const { value, revokedWriter, version: { writer } } = record;
    if (value === undefined) return undefined;
    if (revokedWriter !== "") return revokedWriter;
    return this.mayWrite(writer) || this.treatmentOf(record) === "kept" ? undefined : writer;
  }

  isSuspended(record: SignedRecord): boolean {
    return treatmentOfKind(record.key) === "suspended" && this.unconfirmedWriter(record) !== undefined;
  }

  /** Reports whether a change of the record with this key can suspend others, or put them in force again. */
  decidesAboutOthers(key: string): boolean {
    if (key.startsWith(MEMBER_PREFIX)) return this.#table.hasWriter(key.slice(MEMBER_PREFIX.length));
    return key.startsWith(DENIED_PREFIX);
  }

  /** Returns the keys of all suspended records. */
  suspendedKeys(): Set<string> {
    const suspended = Iterator.from(this.#table.records).filter((record) => this.isSuspended(record));
    return new Set(suspended.map(({ key }) => key));
  }
}

function treatmentOfKind(key: string): Treatment {
  return TREATMENTS.get(kindOf(key)) ?? TREATMENTS.get(key) ?? "suspended";
}
