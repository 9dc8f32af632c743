/**
 * Keeps this node from going back to release 0.5.0 once an application or workload exceeds the limits of that release.
 * The guard then raises the version of the data directory, which both `upgrade` and the earlier agent check. See
 * docs/guides/maintenance.md.
 *
 * @module
 */
import { Mutex } from "async-mutex";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { reasonOf } from "../../runtime/lib/errors.ts";
import { RAISED_LIMITS_DATA_FORMAT } from "../../runtime/lib/formats.ts";
import type { Log } from "../../runtime/lib/log.ts";
import type { Records } from "../cluster/records/records.ts";
import { raisedLimitIn } from "../cluster/state/raised_limits.ts";
import { raisedLimitInRevision } from "../apps/store/revision_encoding.ts";
import { markDataFormat } from "./data_format.ts";
import { REVISION } from "../apps/store/keys.ts";

export interface DowngradeGuardOptions {
  dataDir: string;
  records: Records;
  log: Log;
}

/** Checks the stored records now, and each record that changes. Disposal waits for a pending write. */
export function guardAgainstDowngrade({ dataDir, records, log }: DowngradeGuardOptions): AsyncDisposable {
  const writes = new Mutex();
  const stack = new AsyncDisposableStack();
  stack.defer(() => writes.waitForUnlock());
  let isMarked = false;
  const check = async (key: string) => {
    const record = records.get(key);
    if (isMarked || record === undefined || records.read(record, raisedLimitInRevision) === undefined) return;
    await markDataFormat(dataDir, RAISED_LIMITS_DATA_FORMAT);
    isMarked = true;
    log.info("this node cannot go back to an earlier release, because of a record", { key });
  };
  const changed = ({ key }: { key: string }) => {
    writes.runExclusive(() => check(key)).catch((error) =>
      log.error("cannot check whether this node may go back to an earlier release", {
        key,
        reason: reasonOf(error),
      })
    );
  };
  stack.defer(records.listen(REVISION, changed));
  records.list(REVISION).forEach(changed);
  return stack;
}

/** Raises the data format if release 0.5.0 would reject a request that a container is about to store. */
export async function guardRequest(dataDir: string, request: VmSpawnRequest): Promise<void> {
  if (raisedLimitIn(request) !== undefined) await markDataFormat(dataDir, RAISED_LIMITS_DATA_FORMAT);
}
