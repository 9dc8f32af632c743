import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import {
  type AppFolders,
  AppFoldersSchema,
  type AppRecord,
  PendingFoldersSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import { DIRECTORIES, ownerOf } from "./keys.ts";

/** The records of applications' host directories and grants. They outlive the application. */
export class StoredDirectories {
  readonly #records: RecordStore;
  readonly #apps: { record(name: string): AppRecord | undefined };

  constructor(records: RecordStore, apps: { record(name: string): AppRecord | undefined }) {
    this.#records = records;
    this.#apps = apps;
  }

  /**
   * Returns the stored record of an application's host directories, even if the application was removed. The
   * result may contain obsolete entries, which app_directories.ts filters out.
   */
  get(name: string): AppFolders {
    const value = this.#records.get(`${DIRECTORIES}${name}`)?.value ?? new Uint8Array();
    return this.#committed(name, fromBinary(AppFoldersSchema, value));
  }

  /** Calls `changed` with an application's name whenever any node writes its record. */
  watch(changed: (name: string) => void): void {
    this.#records.listen(DIRECTORIES, ({ key }) => changed(ownerOf(key)));
  }

  /** Returns whether root has given an application a cluster-wide grant; see agent/spec/grants.ts. */
  isGranted(name: string, grant: string): boolean {
    return this.get(name).grants.includes(grant);
  }

  /** Returns the stored directory records of all applications, by application name. */
  all(): Map<string, AppFolders> {
    return new Map(
      this.#records.list(DIRECTORIES).flatMap((record) => {
        const name = ownerOf(record.key);
        const directories = this.#records.read(record, (value) => fromBinary(AppFoldersSchema, value));
        return directories === undefined ? [] : [[name, this.#committed(name, directories)]];
      }),
    );
  }

  /**
   * Returns the managed directories of all applications, as recorded by each application's last change.
   * Directories that are no longer managed are left out.
   */
  managed(): AppFolders["volumes"] {
    return [...this.all().values()].flatMap(({ volumes, outdated }) =>
      volumes.filter(({ volume }) => !Object.hasOwn(outdated, volume))
    );
  }

  /** Stores an application's record of host directories, if it has changed. */
  async put(name: string, directories: AppFolders): Promise<void> {
    const key: RecordKey = `${DIRECTORIES}${name}`;
    const value = toBinary(AppFoldersSchema, directories);
    if (value.toHex() === (this.#records.get(key)?.value?.toHex() ?? "")) return;
    await (value.length === 0 ? this.#records.remove(key) : this.#records.put(key, value));
  }

  /**
   * Stores a pending value in an application's record of host directories. The value takes effect only once
   * `AppStore.putRecord` has made `revision` the desired revision. Afterwards, call
   * {@linkcode put} with the same value.
   */
  async putPending(
    name: string,
    pending: { revision: string; folders: AppFolders },
  ): Promise<void> {
    await this.put(name, {
      ...this.get(name),
      pending: create(PendingFoldersSchema, pending),
    });
  }

  /**
   * Returns the version of an application's directory settings that is in force. A deployment first stores
   * its new settings as `pending`. They apply once the deployment's revision has become the application's
   * desired revision; until then, the previous settings apply.
   */
  #committed(name: string, { pending, ...before }: AppFolders): AppFolders {
    return pending !== undefined && pending.revision === this.#apps.record(name)?.revision
      ? pending.folders!
      : before;
  }
}
