import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  type OffsiteProgress,
  OffsiteProgressSchema,
  type OffsiteSettings,
  OffsiteSettingsSchema,
} from "../../proto/gen/hypercore/v1/offsite_pb.ts";
import { RuntimeError } from "../../runtime/errors.ts";
import type { Records } from "../records/records.ts";
import type { Target } from "./target.ts";

const SETTINGS = "offsite/settings";
const PROGRESS = "offsite/progress";
const RECOVERY = "offsite/recovery";

/** The target of a cluster, and how it is used. */
export type Settings = Omit<OffsiteSettings, "$typeName" | "$unknown" | "target"> & { target: Target };

/** Typed access to the records of offsite backups, which all members store. */
export class OffsiteRecords {
  readonly #records: Pick<Records, "get" | "open" | "put" | "remove" | "listen">;

  constructor(records: Pick<Records, "get" | "open" | "put" | "remove" | "listen">) {
    this.#records = records;
  }

  /** Returns the settings; undefined without a target. Throws `unavailable` if they cannot be decrypted. */
  settings(): Settings | undefined {
    const record = this.#records.get(SETTINGS);
    return record && fromBinary(OffsiteSettingsSchema, this.#records.open(record)) as Settings;
  }

  /** Like {@linkcode settings}, but throws `not-found` without a target. `action` follows "Cannot" in the message. */
  required(action: string): Settings {
    const settings = this.settings();
    if (settings !== undefined) return settings;
    throw new RuntimeError(
      "not-found",
      `Cannot ${action}: no offsite target is set; "offsite set TARGET" sets one`,
    );
  }

  async putSettings(settings: Settings): Promise<void> {
    const value = toBinary(OffsiteSettingsSchema, create(OffsiteSettingsSchema, settings));
    await this.#records.put(SETTINGS, value, { isSecret: true });
  }

  async removeSettings(): Promise<void> {
    await this.#records.remove(SETTINGS);
    await this.#records.remove(PROGRESS);
  }

  /** Calls `changed` when any member changes or removes the settings. Returns a function that removes the listener. */
  listen(changed: () => void): () => void {
    return this.#records.listen(SETTINGS, changed);
  }

  /** Returns what is known about the backups in a target. */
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

  /** Id of the snapshot whose recovery has begun to change the cluster, and has not ended; undefined for none. */
  get recovery(): string | undefined {
    const value = this.#records.get(RECOVERY)?.value;
    return value && new TextDecoder().decode(value);
  }

  async putRecovery(snapshot: string | undefined): Promise<void> {
    if (snapshot === undefined) await this.#records.remove(RECOVERY);
    else await this.#records.put(RECOVERY, new TextEncoder().encode(snapshot));
  }
}
