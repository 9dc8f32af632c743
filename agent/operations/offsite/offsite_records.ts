import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  type OffsiteProgress,
  OffsiteProgressSchema,
  type OffsiteSettings,
  OffsiteSettingsSchema,
} from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { OFFSITE_SETTINGS } from "../../storage/backups/backup_records.ts";
import type { Target } from "./target.ts";

const PROGRESS = "offsite/progress";
const RECOVERY = "offsite/recovery";

/** Message that explains why nothing is backed up while the offsite settings are quarantined. */
export const QUARANTINED =
  'the offsite target is quarantined, because a revoked node set it; see "hypercore node review"';

/** A cluster's offsite target, with its schedule, retention and ownership. */
export type Settings = Omit<OffsiteSettings, "$typeName" | "$unknown" | "target"> & { target: Target };

/** Typed access to the records of offsite backups, which all members store. */
export class OffsiteRecords {
  readonly #records: Pick<RecordStore, "table" | "writers" | "get" | "open" | "put" | "remove" | "listen">;

  constructor(
    records: Pick<RecordStore, "table" | "writers" | "get" | "open" | "put" | "remove" | "listen">,
  ) {
    this.#records = records;
  }

  /**
   * Returns the offsite settings; undefined if no target is set. Also returns quarantined settings, with
   * which backups can still be read. Throws `unavailable` if the settings cannot be decrypted.
   */
  settings(): Settings | undefined {
    const record = this.#records.table.get(OFFSITE_SETTINGS);
    return record?.value && fromBinary(OffsiteSettingsSchema, this.#records.open(record)) as Settings;
  }

  /**
   * Whether the settings are quarantined because a revoked node wrote them. Nothing is backed up then,
   * because the target may belong to an attacker.
   */
  get isQuarantined(): boolean {
    return this.#revokedWriter !== undefined;
  }

  get #revokedWriter(): string | undefined {
    const record = this.#records.table.get(OFFSITE_SETTINGS);
    return record && this.#records.writers.unconfirmedWriter(record);
  }

  /**
   * Throws `precondition` if the offsite backup settings are quarantined, because a revoked node wrote them.
   * `action` follows "Cannot" in the message.
   */
  requireConfirmed(action: string): void {
    if (this.isQuarantined) throw cannot(action, "precondition", QUARANTINED);
  }

  /**
   * Returns the settings of offsite backups. Throws `not-found` if no offsite target is set, with a message
   * that begins "Cannot `action`".
   */
  required(action: string): Settings {
    const settings = this.settings();
    if (settings !== undefined) return settings;
    throw cannot(action, "not-found", 'no offsite target is set; "backup offsite set TARGET" sets one');
  }

  /** Stores the settings. Quarantined settings stay quarantined. */
  async putSettings(settings: Settings): Promise<void> {
    const value = toBinary(OffsiteSettingsSchema, create(OffsiteSettingsSchema, settings));
    await this.#records.put(OFFSITE_SETTINGS, value, { isSecret: true, revokedWriter: this.#revokedWriter });
  }

  async removeSettings(): Promise<void> {
    await this.#records.remove(OFFSITE_SETTINGS);
    await this.#records.remove(PROGRESS);
  }

  /**
   * Calls `changed` when any member changes or removes the offsite backup settings. Returns a function that
   * removes the listener.
   */
  listen(changed: () => void): () => void {
    return this.#records.listen(OFFSITE_SETTINGS, changed);
  }

  /**
   * Returns the recorded progress of the backups to the offsite repository at `url`. The result is empty if
   * nothing is recorded for that repository.
   */
  progress({ url }: Pick<Target, "url">): OffsiteProgress {
    const value = this.#records.get(PROGRESS)?.value;
    const progress = value && fromBinary(OffsiteProgressSchema, value);
    return progress?.url === url ? progress : create(OffsiteProgressSchema, { url });
  }

  async putProgress(progress: MessageInitShape<typeof OffsiteProgressSchema>): Promise<void> {
    await this.#records.put(
      PROGRESS,
      toBinary(OffsiteProgressSchema, create(OffsiteProgressSchema, progress)),
    );
  }

  /**
   * Id of the offsite backup's snapshot from which the cluster is being recovered. Set from the recovery's
   * first change until it has finished, and otherwise undefined.
   */
  get recovery(): string | undefined {
    const value = this.#records.get(RECOVERY)?.value;
    return value && new TextDecoder().decode(value);
  }

  /** Returns whether a record was written or removed after the unfinished recovery began. */
  isChangedSinceRecovery(key: string): boolean {
    const begun = this.#records.get(RECOVERY)?.version.counter ?? Infinity;
    return (this.#records.table.get(key)?.version.counter ?? 0) > begun;
  }

  async putRecovery(snapshot: string | undefined): Promise<void> {
    // A continued recovery keeps its record, whose version says when the recovery began.
    if (snapshot === this.recovery) return;
    if (snapshot === undefined) await this.#records.remove(RECOVERY);
    else await this.#records.put(RECOVERY, new TextEncoder().encode(snapshot));
  }
}
