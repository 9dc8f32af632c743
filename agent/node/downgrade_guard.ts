/**
 * Keeps this node from going back to release 0.4.0 once an application depends on a protection that 0.4.0 lacks, and to
 * 0.5.0 once an application or workload exceeds the limits of that release. The guard then raises the version of the
 * data directory, which both `upgrade` and the earlier agent check. See docs/guides/upgrade.md.
 *
 * @module
 */
import { Mutex } from "async-mutex";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import {
  INITIAL_DATA_FORMAT,
  PROTECTED_DATA_FORMAT,
  RAISED_LIMITS_DATA_FORMAT,
} from "../../runtime/lib/formats.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { Records } from "../cluster/records/records.ts";
import { raisedLimitIn } from "../cluster/state/raised_limits.ts";
import { raisedLimitInRevision } from "../apps/store/revision_encoding.ts";
import { markDataFormat } from "./data_format.ts";
import { type AppStore, DIRECTORIES, REVISION } from "../apps/store/app_store.ts";
import { ImageVersionRecords, VERSIONS_PREFIX } from "../apps/versions/image_version_records.ts";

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
  let marked = INITIAL_DATA_FORMAT;
  for (const { prefix, format, release, isEndangered } of checksOf(options)) {
    const check = async (key: string) => {
      const [, application, revision] = key.split("/");
      if (marked >= format || !isEndangered(application, revision)) return;
      await markDataFormat(dataDir, format);
      marked = format;
      log.info("this node cannot go back to an earlier release, because of a record", { release, key });
    };
    const changed = ({ key }: { key: string }) => {
      writes.runExclusive(() => check(key)).catch((error) =>
        log.error("cannot check whether this node may go back to an earlier release", {
          release,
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

/** Raises the data format if release 0.5.0 would reject a request that a container is about to store. */
export async function guardRequest(dataDir: string, request: VmSpawnRequest): Promise<void> {
  if (raisedLimitIn(request) !== undefined) await markDataFormat(dataDir, RAISED_LIMITS_DATA_FORMAT);
}

/** Says which records below `prefix` keep a node from going back to `release`, by raising its data to `format`. */
interface RecordCheck {
  prefix: string;
  release: string;
  format: number;
  isEndangered: (application: string, revision: string) => boolean;
}

function checksOf(options: DowngradeGuardOptions): RecordCheck[] {
  const { records } = options;
  const exceedsLimits = (application: string, revision: string): boolean => {
    const record = records.get(`${REVISION}${application}/${revision}`);
    return record !== undefined && records.read(record, raisedLimitInRevision) !== undefined;
  };
  return [
    ...Object.entries(checksByPrefix(options)).map(([prefix, isEndangered]) => (
      { prefix, release: "0.4.0", format: PROTECTED_DATA_FORMAT, isEndangered }
    )),
    { prefix: REVISION, release: "0.5.0", format: RAISED_LIMITS_DATA_FORMAT, isEndangered: exceedsLimits },
  ];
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
