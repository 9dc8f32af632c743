import { randomBytes } from "node:crypto";
import { create, equals, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type BackupDamage,
  BackupDamageSchema,
  BackupKeySchema,
  BackupPlaceSchema,
} from "../../../proto/gen/hypercore/v1/backup_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { NO_VERSION, type Records } from "../../cluster/records/records.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { VolumeRecords } from "../volumes/volume_records.ts";

const KEY_PREFIX = "backup-key/";
const PLACE_PREFIX = "backup/";
const PASSWORD_BYTES = 32;

/** Name and password of a volume's backup repository. They are the same on all nodes that store the repository. */
export interface RepositoryKey {
  repository: string;
  password: string;
}

/** Key of the record with the offsite target. */
export const OFFSITE_SETTINGS = "offsite/settings";

/** A node that stores backups of a volume, and any damage found in those backups. */
export interface BackupPlace {
  /** Id of the volume. */
  volume: string;
  nodeId: string;
  nodeName: string;
  damage?: BackupDamage;
  /** Time of the newest backup on the node, in milliseconds since the epoch. Absent if unknown. */
  newestAtMs?: number;
}

/**
 * Accesses the records about backups: `backup/VOLUME@NODE_ID` for each node that stores backups of a volume,
 * and `backup-key/VOLUME` with the password that decrypts them. The password is not derived from the
 * cluster's keys, so backups remain readable after a key rotation. Volumes are identified by id, so a new
 * volume never inherits the backups of a removed one with the same name.
 */
export class BackupRecords {
  readonly #records: Pick<Records, "get" | "list" | "open" | "put" | "remove">;

  constructor(records: Pick<Records, "get" | "list" | "open" | "put" | "remove">) {
    this.#records = records;
  }

  /**
   * Returns the name and password of a volume's repository; undefined if the volume has no backups. Throws `unavailable` if the
   * password cannot be decrypted.
   */
  key(volume: string): RepositoryKey | undefined {
    const record = this.#records.get(`${KEY_PREFIX}${volume}`);
    if (record === undefined) return undefined;
    const { password } = fromBinary(BackupKeySchema, this.#records.open(record));
    const keyId = sha256Hex(password).slice(0, 16);
    return { repository: `${volume}@${keyId}`, password };
  }

  get hasOffsiteTarget(): boolean {
    return this.#records.get(OFFSITE_SETTINGS) !== undefined;
  }

  hasKey(volume: string): boolean {
    return this.#records.get(`${KEY_PREFIX}${volume}`) !== undefined;
  }

  /** Creates the password for the backups of a volume. Throws `precondition` if another member has created one in the meantime. */
  async createKey(volume: string): Promise<void> {
    const key = create(BackupKeySchema, { password: randomBytes(PASSWORD_BYTES).toHex() });
    const options = { isSecret: true, replaces: NO_VERSION };
    await this.#records.put(`${KEY_PREFIX}${volume}`, toBinary(BackupKeySchema, key), options);
  }

  async removeKey(volume: string): Promise<void> {
    await this.#records.remove(`${KEY_PREFIX}${volume}`);
  }

  /** Returns the nodes that store backups of `volume`, or of any volume if `volume` is absent. */
  places(volume?: string): BackupPlace[] {
    const prefix = volume === undefined ? PLACE_PREFIX : `${PLACE_PREFIX}${volume}@`;
    return this.#records.list(prefix).map(({ key, value }) => {
      const at = key.lastIndexOf("@");
      const { nodeName, damage, newestAtMs } = fromBinary(BackupPlaceSchema, value!);
      return {
        volume: key.slice(PLACE_PREFIX.length, at),
        nodeId: key.slice(at + 1),
        nodeName,
        ...damage && { damage },
        ...newestAtMs > 0n && { newestAtMs: Number(newestAtMs) },
      };
    });
  }

  /** Records that a node stores backups of a volume, and the time of its newest one if that is given. */
  async addPlace({ volume, nodeId, nodeName, newestAtMs }: BackupPlace): Promise<void> {
    const key: RecordKey = `${PLACE_PREFIX}${volume}@${nodeId}`;
    const record = this.#records.get(key);
    if (record !== undefined && newestAtMs === undefined) return;
    const place = record
      ? fromBinary(BackupPlaceSchema, record.value!)
      : create(BackupPlaceSchema, { nodeName });
    await this.#records.put(
      key,
      toBinary(BackupPlaceSchema, { ...place, newestAtMs: BigInt(newestAtMs ?? 0) }),
    );
  }

  /**
   * Updates the recorded damage of a volume's backups on one node, if that node still has a record. Writes
   * nothing if `change` returns an equal value.
   */
  async setDamage(
    { volume, nodeId }: BackupPlace,
    change: (known: BackupDamage) => BackupDamage | undefined,
  ): Promise<void> {
    const key: RecordKey = `${PLACE_PREFIX}${volume}@${nodeId}`;
    const record = this.#records.get(key);
    if (record === undefined) return;
    const place = fromBinary(BackupPlaceSchema, record.value!);
    const changed = { ...place, damage: change(place.damage ?? create(BackupDamageSchema)) };
    if (!equals(BackupPlaceSchema, place, changed)) {
      await this.#records.put(key, toBinary(BackupPlaceSchema, changed));
    }
  }

  async removePlace({ volume, nodeId }: Pick<BackupPlace, "volume" | "nodeId">): Promise<void> {
    await this.#records.remove(`${PLACE_PREFIX}${volume}@${nodeId}`);
  }
}

/** A volume to which backups belong. */
export interface BackedUpVolume {
  id: string;
  name: string;
}

/**
 * Finds the volume whose backups an operator refers to by name or id. A name refers to the existing volume
 * with that name, or else to a removed one. Throws `not-found` if the volume has no backups, and
 * `precondition` if several volumes match. Error messages start with "Cannot <action>".
 */
export function findBackedUp(
  nameOrId: string,
  { volumeRecords, backupRecords, action }: {
    volumeRecords: Pick<VolumeRecords, "get" | "registers">;
    backupRecords: Pick<BackupRecords, "hasKey">;
    action: string;
  },
): BackedUpVolume {
  const refuse = (code: "not-found" | "precondition", reason: string) =>
    cannot(`${action} volume "${nameOrId.slice(0, 128)}"`, code, reason);
  const named = volumeRecords.registers(nameOrId);
  if (named.length === 0 && backupRecords.hasKey(nameOrId)) {
    return { id: nameOrId, name: volumeRecords.get(nameOrId)?.name ?? nameOrId };
  }
  const backedUp = named.filter(({ id }) => backupRecords.hasKey(id));
  const exists = named.some(({ holder }) => holder !== "");
  const meant = backedUp.filter(({ holder }) => !exists || holder !== "");
  if (meant.length === 1) return meant[0];
  const ids = backedUp.map(({ id }) => id).join(" or ");
  if (meant.length > 1) {
    throw refuse("precondition", `several volumes have had this name; give the id ${ids}`);
  }
  const hint = ids === "" ? "" : `; for those of a removed volume with this name, give its id ${ids}`;
  throw refuse("not-found", `it has no backups${hint}`);
}
