import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { RegisterValueSchema } from "../../../proto/gen/hypercore/v1/register_pb.ts";
import { slotOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { isVolumeName } from "../../../runtime/volumes/names.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records } from "../../cluster/records/records.ts";
import { copiesOf, stagedOf } from "./core/mirroring.ts";
import { compareValues, type Register, type Transaction } from "./core/register.ts";
import { HomeNodeRecords } from "./home_node_records.ts";
import type { VoteStore } from "./vote_store.ts";

const PREFIX = "volume/";
const ID = /^[0-9a-f]{16}$/;

/** Returns the key of the record that publishes a volume's state. */
export function volumeKeyOf(id: string): RecordKey {
  return `${PREFIX}${id}`;
}

/** A volume and its primary, the node that has its current data. */
export interface VolumePrimary extends Pick<Register, "id" | "name" | "createdAtMs" | "restoredAtMs"> {
  nodeId: string;
  nodeName: string;
}

export interface VolumeRecordsOptions {
  nodeId: string;
  records: Pick<Records, "get" | "list" | "read" | "put" | "remove" | "listen">;
  votes: Pick<VoteStore, "get" | "list">;
}

/**
 * The latest known replicated state (register) of every volume. Once a majority has chosen a state, it is
 * published to all members in the record `volume/ID`, so that they can find the volume and the nodes that
 * vote on it. That record can be out of date, and is never authoritative.
 */
export class VolumeRecords {
  /** The records about home nodes and their managed directories. */
  readonly homes: HomeNodeRecords;
  readonly #options: VolumeRecordsOptions;
  readonly #decoded = new WeakMap<StoredRecord, Register | undefined>();

  constructor(options: VolumeRecordsOptions) {
    this.#options = options;
    this.homes = new HomeNodeRecords(options);
  }

  /** Returns the latest known replicated state of a volume; undefined for an unknown id. */
  get(id: string): Register | undefined {
    const [published, own] = [this.published(id), this.#options.votes.get(id)?.chosen];
    return published === undefined || (own !== undefined && compareValues(own, published) > 0)
      ? own
      : published;
  }

  /** Returns a volume's state as published in its cluster record; undefined if there is no valid record. */
  published(id: string): Register | undefined {
    return this.#decode(this.#options.records.get(volumeKeyOf(id)));
  }

  /**
   * Returns the replicated state (register) of each volume with this name, or of all volumes. Includes
   * removed volumes that have backups or may still have copies.
   */
  registers(name?: string): Register[] {
    const { nodeId, records, votes } = this.#options;
    const own = votes.list().map(({ chosen }) => chosen).filter(({ holder }) => holder === nodeId);
    const known = [...records.list(PREFIX).flatMap((record) => this.#decode(record) ?? []), ...own];
    const ids = new Set(known.filter((each) => name === undefined || each.name === name).map(({ id }) => id));
    return Array.from(ids, (id) => this.get(id)!);
  }

  /**
   * Returns the existing volumes with this name, or all existing volumes. Volumes that were created on both
   * sides of a partition can share a name.
   */
  holders(name?: string): VolumePrimary[] {
    return this.registers(name).filter(({ holder }) => holder !== "").map((register) => {
      const { id, name, createdAtMs, restoredAtMs, holder: nodeId, holderName: nodeName } = register;
      return { id, name, createdAtMs, restoredAtMs, nodeId, nodeName };
    });
  }

  /**
   * Returns the names of the volumes that were created for a replica because its image declares them.
   * `slotId` identifies the replica's position in its service.
   */
  declaredBy(slotId: string): string[] {
    return [
      ...new Set(this.holders().map(({ name }) => name).filter((name) => slotOfVolume(name) === slotId)),
    ];
  }

  /**
   * Publishes a volume's agreed state to all members as a cluster record, unless that record already has this
   * version or a later one.
   */
  async publish(value: Register): Promise<void> {
    const published = this.published(value.id);
    if (published !== undefined && compareValues(published, value) >= 0) return;
    const bytes = toBinary(RegisterValueSchema, create(RegisterValueSchema, value));
    await this.#options.records.put(volumeKeyOf(value.id), bytes);
  }

  /**
   * Deletes the record that publishes a volume's state to all members. Called after the volume has been
   * removed.
   */
  async withdraw(id: string): Promise<void> {
    await this.#options.records.remove(volumeKeyOf(id));
  }

  /**
   * Calls `changed` with a volume's replicated state each time a member publishes it. Returns a function that
   * removes the listener.
   */
  listen(changed: (value: Register) => void): () => void {
    return this.#options.records.listen(PREFIX, (record) => {
      const value = this.#decode(record);
      if (value !== undefined) changed(value);
    });
  }

  #decode(record: StoredRecord | undefined): Register | undefined {
    if (record?.value === undefined) return undefined;
    if (!this.#decoded.has(record)) {
      this.#decoded.set(
        record,
        this.#options.records.read(record, (bytes) => decode(record.key, bytes)),
      );
    }
    return this.#decoded.get(record);
  }
}

/**
 * Returns whether a volume's replicated state, as received from another node, is well-formed. This matters
 * because the volume's id and name become parts of paths.
 */
export function isRegister(value: Register | undefined): value is Register {
  return value !== undefined && ID.test(value.id) && isVolumeName(value.name) &&
    value.voters.length > 0 && new Set(value.voters.map(({ id }) => id)).size === value.voters.length &&
    [value.mirroring?.sizeBytes ?? 0, value.mirroring?.limitBytes ?? 0].every(Number.isSafeInteger) &&
    [...copiesOf(value), ...stagedOf(value)].every(({ id }) => ID.test(id)) &&
    (value.joint === undefined || isTransaction(value.joint, value.id));
}

function isTransaction({ volumes, next }: Transaction, id: string): boolean {
  return volumes.includes(id) && next?.id === id && next.joint === undefined && isRegister(next);
}

/**
 * Converts a decoded protobuf message to plain objects, so that it can be modified and encoded again. A
 * modified copy that kept its `$typeName` would look like a finished message to `create`, which would then
 * not convert the plain objects added to it, and encoding would fail.
 */
export function plain<T extends object>(message: T): T {
  return JSON.parse(JSON.stringify(message, (key, value) => key.startsWith("$") ? undefined : value));
}

function decode(key: string, bytes: Uint8Array): Register {
  const value = plain(fromBinary(RegisterValueSchema, bytes));
  if (isRegister(value) && key === volumeKeyOf(value.id)) return value;
  throw new Error("it is not a valid register of this volume");
}
