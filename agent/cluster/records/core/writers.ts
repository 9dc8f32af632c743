import { rulesOf, type Treatment } from "./kinds.ts";
import { DENIED_PREFIX, MEMBER_PREFIX, REQUEST_PREFIX, type SignedRecord } from "./record.ts";
import type { RecordTable } from "./table.ts";

/**
 * Decides whose records this node accepts, and which records are quarantined because a revoked node wrote
 * them.
 */
export class Writers {
  readonly #table: RecordTable;
  readonly selfId: string;
  readonly #isEnforced: () => boolean;

  /**
   * Creates the rules for whose records this node accepts. `isEnforced` reports whether nodes must be
   * enrolled to be members. If not, every node that is not revoked may write records.
   */
  constructor(table: RecordTable, { selfId, isEnforced }: { selfId: string; isEnforced: () => boolean }) {
    this.#table = table;
    this.selfId = selfId;
    this.#isEnforced = isEnforced;
  }

  isRevoked(nodeId: string): boolean {
    return this.#table.get(DENIED_PREFIX + nodeId)?.value !== undefined;
  }

  /**
   * Returns whether records by this writer are accepted, which is the case for the local node and for other
   * members.
   */
  mayWrite(nodeId: string): boolean {
    if (nodeId === this.selfId) return true;
    if (this.isRevoked(nodeId)) return false;
    return !this.#isEnforced() || this.#table.get(MEMBER_PREFIX + nodeId)?.value !== undefined;
  }

  /** Returns what happens to a record if the node that signed it is revoked. */
  treatmentOf({ key, version: { writer } }: SignedRecord): Treatment {
    if (!key.startsWith(REQUEST_PREFIX)) return rulesOf(key).atRevocation;
    // This record is a stored spawn request, and its key names the workload's node. If the record's signer is
    // revoked, the record stays in force only if the signer is that node, or if that node is revoked too.
    // Otherwise the record is quarantined, because a node has no legitimate reason to write another node's
    // spawn requests.
    const [, nodeId] = key.split("/");
    return nodeId === writer || this.isRevoked(nodeId) ? "kept" : "suspended";
  }

  /**
   * If a record was written by a former member and an operator must confirm it, returns that member's id.
   * Otherwise returns undefined.
   *
   * Such records are normally signed again by another node, which names the former member in `revokedWriter`.
   * The current signer is checked too, because this node can learn of a revocation before the re-signed
   * records arrive.
   */
  unconfirmedWriter(record: SignedRecord): string | undefined {
    const { value, revokedWriter, version: { writer } } = record;
    if (value === undefined) return undefined;
    if (revokedWriter !== "") return revokedWriter;
    return this.mayWrite(writer) || this.treatmentOf(record) === "kept" ? undefined : writer;
  }

  isQuarantined(record: SignedRecord): boolean {
    return rulesOf(record.key).atRevocation === "suspended" && this.unconfirmedWriter(record) !== undefined;
  }

  /**
   * Returns whether the record with this key describes a node's membership or revocation. A change of such a
   * record can quarantine the records that the node wrote, or release them from quarantine.
   */
  decidesAboutOthers(key: string): boolean {
    if (key.startsWith(MEMBER_PREFIX)) return this.#table.hasWriter(key.slice(MEMBER_PREFIX.length));
    return key.startsWith(DENIED_PREFIX);
  }

  /** Returns the keys of all quarantined records. */
  quarantinedKeys(): Set<string> {
    const quarantined = Iterator.from(this.#table.records).filter((record) => this.isQuarantined(record));
    return new Set(quarantined.map(({ key }) => key));
  }
}
