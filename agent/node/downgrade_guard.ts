/**
 * Keeps this node from going back to release 0.4.0 once an application depends on a protection that 0.4.0 lacks. The guard
 * then raises the version of the data directory, which both `upgrade` and an agent of 0.4.0 check. See docs/guides/upgrade.md.
 *
 * @module
 */
import { Mutex } from "async-mutex";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { PROTECTED_DATA_FORMAT } from "../../runtime/lib/formats.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { Records } from "../cluster/records/records.ts";
import { markDataFormat } from "./data_format.ts";
import { type AppStore, DIRECTORIES, REVISION } from "../scheduling/apps/app_store.ts";
import { ImageVersionRecords, VERSIONS_PREFIX } from "../scheduling/apps/image_version_records.ts";

export interface DowngradeGuardOptions {
  dataDir: string;
  records: Records;
  store: Pick<AppStore, "folders" | "revision">;
  log: Log;
}

/** Checks the stored records now, and each record that changes. Disposal waits for a pending write. */
export function guardAgainstDowngrade(options: DowngradeGuardOptions): AsyncDisposable {
  const { dataDir, records, log } = options;
  const writes = new Mutex();
  const stack = new AsyncDisposableStack();
  stack.defer(() => writes.waitForUnlock());
  let isMarked = false;
  for (const [prefix, needsProtection] of Object.entries(checksByPrefix(options))) {
    const check = async (key: string) => {
      const [, application, revision] = key.split("/");
      if (isMarked || !needsProtection(application, revision)) return;
      await markDataFormat(dataDir, PROTECTED_DATA_FORMAT);
      isMarked = true;
      log.info("this node cannot go back to release 0.4.0, because of a record", { key });
    };
    const changed = ({ key }: { key: string }) => {
      writes.runExclusive(() => check(key)).catch((error) =>
        log.error("cannot check whether this node may go back to release 0.4.0", {
          key,
          reason: reasonOf(error),
        })
      );
    };
    stack.defer(records.listen(prefix, changed));
    records.list(prefix).forEach(changed);
  }
  return stack;
}

/** Returns, for each prefix of record keys, a function that reports whether an agent of 0.4.0 would endanger the application. */
function checksByPrefix(
  { store, records }: DowngradeGuardOptions,
): Record<string, (application: string, revision: string) => boolean> {
  const versions = new ImageVersionRecords(records);
  return {
    // 0.4.0 would let a share get a second writer, and let lesser tokens into a service that has Docker's socket.
    [DIRECTORIES]: (application) => store.folders(application).grants.length > 0,
    // 0.4.0 would let lesser tokens read the cluster's keys through a mount of /.
    [REVISION]: (application, revision) =>
      store.revision(application, revision)?.services.some(({ service }) => hasNewRootMount(service!)) ??
        false,
    // 0.4.0 would start a service that a restore has left stopped, and the service could then migrate the restored data.
    [VERSIONS_PREFIX]: (application) =>
      Object.keys(versions.dataImages(application)?.stopped ?? {}).length > 0,
  };
}

/**
 * Reports whether a release after 0.4.0 has deployed a service with a read-only mount of /. Only those releases set `isListed`.
 * A service that 0.4.0 has deployed never had the protection, and must not prevent the rollback of a failed upgrade.
 */
function hasNewRootMount({ isListed, template }: Service): boolean {
  return isListed !== undefined &&
    template!.mounts.some(({ type, source, readOnly }) => type === "bind" && source === "/" && readOnly);
}
