import type { Unconfirmed } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { compareTexts } from "../../../runtime/lib/text.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import type { EnrolledNodes } from "../../cluster/members/enrolled_nodes.ts";
import type { SignedRecord, StoredRecord } from "../../cluster/records/core/record.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { RecordKinds, RecordSubject } from "../../rpc/mod.ts";

/**
 * A setting or other cluster record that a revoked node was the last to write, and that an operator must
 * review; see the protobuf message `Unconfirmed`.
 */
export type UnconfirmedItem = Omit<Unconfirmed, "$typeName"> & Pick<RecordSubject, "name">;

export interface UnconfirmedRecordsOptions {
  records: Pick<RecordStore, "table" | "writers" | "open" | "signAgain" | "remove">;
  enrolled: Pick<EnrolledNodes, "everyone" | "revoked">;
  /** Returns the descriptions of the kinds of cluster records, as registered by the agent's features. */
  recordKinds: () => readonly RecordKinds[];
}

interface Found {
  nodeId: string;
  item: UnconfirmedItem;
  records: SignedRecord[];
}

/** The records that revoked nodes wrote and that an operator has not yet confirmed, discarded or replaced. */
export class UnconfirmedRecords {
  readonly #options: UnconfirmedRecordsOptions;

  constructor(options: UnconfirmedRecordsOptions) {
    this.#options = options;
  }

  /**
   * Returns the items that a revoked node wrote and that no administrator has confirmed yet. `node` is the
   * node's name or id. Without it, returns the items of all revoked nodes. Quarantined items come first.
   * Throws `not-found`.
   */
  list(node?: string): UnconfirmedItem[] {
    return (node === undefined ? this.#all() : this.#of(node)).map(({ item }) => item);
  }

  /**
   * Confirms the given items that a revoked node wrote, or all of its items if `subjects` is empty. Returns
   * the confirmed items. Throws `not-found` or `precondition` without changing anything.
   */
  async confirm(node: string, subjects: readonly string[]): Promise<UnconfirmedItem[]> {
    const { records } = this.#options;
    const chosen = choose(this.#of(node), { action: "confirm", node, subjects });
    const all = chosen.flatMap((found) => found.records);
    for (const record of all) records.open(record); // Decrypt all records before re-signing any, so that a missing key throws before anything is changed.
    await Promise.all(all.map((record) => records.signAgain(record)));
    return chosen.map(({ item }) => ({ ...item, suspended: false }));
  }

  /**
   * Removes the given quarantined items that a revoked node wrote, or all of its quarantined items if
   * `subjects` is empty. Returns the removed items. Throws like {@linkcode confirm}.
   */
  async discard(node: string, subjects: readonly string[]): Promise<UnconfirmedItem[]> {
    const chosen = choose(this.#of(node), { action: "discard", node, subjects });
    const inForce = subjects.length > 0 ? chosen.find(({ item }) => !item.suspended) : undefined;
    if (inForce !== undefined) {
      const reason =
        "it is not quarantined, and workloads may be using it; remove or replace it with the command that created it";
      throw cannot(`discard "${inForce.item.subject}"`, "precondition", reason);
    }
    const quarantined = chosen.filter(({ item }) => item.suspended);
    for (const { item, records } of quarantined) {
      const { discardRefusal } = subjectOf(records[0], this.#options);
      if (discardRefusal === undefined) continue;
      throw cannot(`discard "${item.subject}"`, "precondition", discardRefusal);
    }
    await Promise.all(
      quarantined.flatMap(({ records }) => records).map(({ key }) => this.#options.records.remove(key)),
    );
    return quarantined.map(({ item }) => item);
  }

  #of(node: string): Found[] {
    const { everyone, revoked } = this.#options.enrolled;
    const refuse = (reason: string) => cannot(`find node "${node.slice(0, 128)}"`, "not-found", reason);
    const named = new Set(everyone.filter(({ name }) => name === node).map(({ id }) => id));
    const all = this.#all();
    const byId = all.filter(({ nodeId }) => nodeId === node);
    const found = byId.length > 0 ? byId : all.filter(({ nodeId }) => named.has(nodeId));
    const ids = new Set(found.map(({ nodeId }) => nodeId));
    if (ids.size > 1) {
      throw refuse(`it could be any of ${[...ids].join(", ")}; give the id`);
    }
    if (ids.size === 0 && !revoked.some(({ id, name }) => id === node || name === node)) {
      throw refuse("no revoked node has this name or id");
    }
    return found;
  }

  #all(): Found[] {
    const { records, enrolled } = this.#options;
    const found = new Map<string, Found>();
    for (const record of records.table.records) {
      const nodeId = records.writers.unconfirmedWriter(record);
      if (nodeId === undefined) continue;
      const { subject, name, detail } = subjectOf(record, this.#options);
      const key = `${nodeId} ${subject}`;
      const item = { node: nodeId, subject, name, detail, suspended: records.writers.isQuarantined(record) };
      found.getOrInsert(key, { nodeId, item, records: [] }).records.push(record);
    }
    const writers = new Set(Array.from(found.values(), ({ nodeId }) => nodeId));
    const byName = Map.groupBy(enrolled.everyone.filter(({ id }) => writers.has(id)), ({ name }) => name);
    const names = new Map(
      [...byName].flatMap(([name, [{ id }, ...others]]) =>
        name !== "" && others.every((other) => other.id === id) ? [[id, name]] : []
      ),
    );
    for (const { nodeId, item } of found.values()) item.node = names.get(nodeId) ?? nodeId;
    return [...found.values()].sort(({ item: a }, { item: b }) =>
      Number(b.suspended) - Number(a.suspended) || compareTexts(a.subject, b.subject)
    );
  }
}

/**
 * Returns the unconfirmed records that the operator has named in `subjects`, or all of them if `subjects` is
 * empty. Throws `not-found` for an unknown subject.
 */
function choose(
  found: readonly Found[],
  { action, node, subjects }: { action: string; node: string; subjects: readonly string[] },
): Found[] {
  const unknown = subjects.find((subject) => !found.some(({ item }) => item.subject === subject));
  if (unknown === undefined) {
    return found.filter(({ item }) => subjects.length === 0 || subjects.includes(item.subject));
  }
  const reason = `"${commandLine`hypercore node review ${node.slice(0, 128)}`}" does not list it`;
  throw cannot(`${action} "${unknown.slice(0, 300)}"`, "not-found", reason);
}

/**
 * Describes a record for the operator. The record must not be a tombstone. Never throws, because a hostile
 * node may have written anything.
 */
export function subjectOf(
  record: StoredRecord,
  { records, recordKinds }: UnconfirmedRecordsOptions,
): RecordSubject {
  const { key } = record;
  const kind = key.slice(0, key.indexOf("/"));
  const find = (name: string) => recordKinds().find((kinds) => Object.hasOwn(kinds, name))?.[name];
  const describe = find(key) ?? find(kind);
  try {
    const described = describe?.({ key, name: key.slice(kind.length + 1), value: records.open(record) });
    return { subject: key, detail: "", ...described };
  } catch {
    return { subject: key, detail: "cannot be read" };
  }
}
