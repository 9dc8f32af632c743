import { create, equals, fromBinary } from "@bufbuild/protobuf";
import {
  AppFoldersSchema,
  AppRecordSchema,
  AppRevisionSchema,
  AppRolloutSchema,
  type ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type SavedRecord, SavedRecordSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { applicationAddresses } from "../../apps/core/addresses.ts";
import { BY_CLUSTER } from "../../apps/validation/token_changes.ts";
import { limitsTokens } from "../../spec/home/project_home.ts";
import type { AppStore } from "../../apps/store/app_store.ts";
import { numberOf, revisionKey } from "../../cluster/core/revision_key.ts";
import {
  applicationInKey,
  prefixesWhere,
  type RecordKey,
  rulesOf,
} from "../../cluster/records/core/kinds.ts";
import { RECOVERED_WRITER, type StoredRecord } from "../../cluster/records/core/record.ts";
import { type PutOptions, type Records, type RecordStore } from "../../cluster/records/records.ts";
import { Closure, PortAccessSchema } from "../../../proto/gen/hypercore/v1/port_access_pb.ts";
import { closureOf } from "../../network/ports/access/decision.ts";
import { PORT_ACCESS_PREFIX } from "../../network/ports/access/records.ts";
import { INHERITED_PREFIX, SETTING_PREFIX } from "../settings/setting_records.ts";
import { awayFromHome } from "../../spec/home/home_paths.ts";
import type { StoredDirectories } from "../../apps/store/directories.ts";

const APP = "app/";
const ROLLOUT = "app-rollout/";
const TOKEN = "api-token/";
const APP_PARTS = ["content/", "app-revision/"];
/** Key prefixes of the records that a recovery stores unchanged, in the order of their recovery. */
const COPIED = prefixesWhere(({ offsite }) => offsite === "overwrites" || offsite === "adds");
/** Key prefixes of the records that a backup includes besides the settings. */
const SAVED = prefixesWhere(({ offsite }) => offsite !== "omitted").filter((each) => each !== SETTING_PREFIX);

export interface RecoveredRecordsOptions {
  records: Pick<Records, "list" | "put">;
  apps: Pick<AppStore, "record" | "revisions" | "rollout" | "putRecord">;
  newId: () => string;
  nowMs: () => number;
  /**
   * Returns whether a record was written or removed after the recovery began. A recovery that has stopped can be
   * continued much later, and must not undo what users did meanwhile.
   */
  isChanged?: (key: string) => boolean;
  /** Returns the services with which to start an application, or undefined to leave the application out. */
  chooseImages?: (application: string, services: ServiceRelease[]) => Promise<ServiceRelease[] | undefined>;
}

/** Returns the records that belong in a backup, decrypted. Throws `unavailable` if one cannot be decrypted. */
export function savedRecords(
  records: Pick<RecordStore, "list" | "open" | "table" | "writers">,
): SavedRecord[] {
  const saved = (record: StoredRecord, revokedWriter?: string) =>
    create(SavedRecordSchema, {
      key: record.key,
      value: records.open(record),
      isSecret: record.isSealed,
      revokedWriter,
    });
  // Include settings in the backup even if they are quarantined because a revoked node wrote them. Leaving
  // them out can be unsafe: without the list of trusted proxies, an IP allowlist could admit all clients of a
  // load balancer. The first node's flags are left out, because a recovered cluster has another first node.
  const settings = records.table.withPrefix(SETTING_PREFIX).filter(({ key, value }) =>
    value !== undefined && !key.startsWith(INHERITED_PREFIX)
  );
  return [
    ...settings.map((record) => saved(record, records.writers.unconfirmedWriter(record))),
    ...SAVED.flatMap((prefix) => records.list(prefix)).map((record) => saved(record)),
  ];
}

/**
 * Returns the name of an application to which root has given access to host paths in this cluster, even if
 * the application is down. Recovering the cluster from a backup could overwrite the settings of such an
 * application. Ignores the records in `copied`, which an interrupted recovery may have stored itself.
 */
export function applicationOfRoot(
  apps: { directories: Pick<StoredDirectories, "all"> },
  copied: readonly SavedRecord[],
): string | undefined {
  for (const [name, directories] of apps.directories.all()) {
    const saved = copied.find(({ key }) => key === `app-folders/${name}`);
    const isCopied = saved &&
      equals(AppFoldersSchema, directories, fromBinary(AppFoldersSchema, saved.value));
    if (limitsTokens(directories) && !isCopied) return name;
  }
}

/**
 * Returns the application or single workload to which a record in a backup belongs. Secrets and schedules have none,
 * because their keys are independent of applications.
 */
export function applicationOf({ key, value }: SavedRecord): string | undefined {
  return key.startsWith(PORT_ACCESS_PREFIX)
    ? fromBinary(PortAccessSchema, value).owner
    : applicationInKey(key);
}

/**
 * Stores the records of a backup. Each application gets a new revision, whose rollout starts all its services
 * in dependency order. Existing applications, settings, tokens, secrets, logins and schedules are left unchanged.
 * Returns the names of the applications in the backup, except for those that were removed after the recovery began.
 */
export async function recoverRecords(
  saved: readonly SavedRecord[],
  options: RecoveredRecordsOptions,
): Promise<string[]> {
  const { isChanged = () => false } = options;
  // The records of an application are copied again until the application itself is recovered, because the cluster
  // deletes revisions and files that belong to no application.
  const isNewer = (key: string) => {
    const application = applicationInKey(key);
    return isChanged(key) && (application === undefined || isChanged(`${APP}${application}`));
  };
  // The steps below store only records whose keys begin with the prefix of a declared kind.
  const put = (key: string, value: Uint8Array, putOptions?: PutOptions) =>
    options.records.put(key as RecordKey, value, putOptions);
  const copy = async (prefixes: readonly string[]) => {
    for (const prefix of prefixes) {
      const isAdded = rulesOf(prefix).offsite === "adds";
      const kept = new Set(isAdded ? options.records.list(prefix).map(({ key }) => key) : []);
      const found = saved.filter(({ key }) => key.startsWith(prefix) && !kept.has(key) && !isNewer(key));
      await Promise.all(
        found.map(({ key, value, isSecret }) => put(key, value, { isSecret })),
      );
    }
  };
  const present = new Set(options.records.list(SETTING_PREFIX).map(({ key }) => key));
  for (const { key, value, isSecret, revokedWriter } of saved) {
    if (!key.startsWith(SETTING_PREFIX) || present.has(key)) continue;
    await put(key, value, { isSecret, revokedWriter });
  }
  // A token may have been removed after the backup, so each one stays quarantined until an operator confirms it.
  for (const { key, value, isSecret } of recoveredTokens(saved, options.records)) {
    await put(key, value, { isSecret, revokedWriter: RECOVERED_WRITER });
  }
  await copy(COPIED);
  // A port that this cluster has closed must not open because it was open at the time of the backup.
  const recorded = new Set(options.records.list(PORT_ACCESS_PREFIX).map(({ key }) => key));
  for (const { key, value } of saved.filter(({ key }) => key.startsWith(PORT_ACCESS_PREFIX))) {
    const isClosed = closureOf(fromBinary(PortAccessSchema, value)) !== Closure.NONE;
    if (isClosed || !recorded.has(key)) await put(key, value);
  }
  const names: string[] = [];
  for (const { key, value } of saved.filter(({ key }) => key.startsWith(APP))) {
    const name = key.slice(APP.length);
    const { isRemoving, revision } = fromBinary(AppRecordSchema, value);
    const exists = options.apps.record(name) !== undefined;
    if (isRemoving || (!exists && isChanged(key))) continue;
    names.push(name);
    if (exists) continue;
    await copy(APP_PARTS.map((prefix) => `${prefix}${name}/`));
    const rollout = saved.find((each) => each.key === `${ROLLOUT}${name}`)?.value ?? new Uint8Array();
    await rollOutAgain(name, { desired: revision, rollout }, options);
  }
  return names;
}

/** Returns the API tokens of a backup, except for those whose name belongs to a valid token of this cluster. */
export function recoveredTokens(
  saved: readonly SavedRecord[],
  records: Pick<Records, "list">,
): SavedRecord[] {
  const present = new Set(records.list(TOKEN).map(({ key }) => key));
  return saved.filter(({ key }) => key.startsWith(TOKEN) && !present.has(key));
}

async function rollOutAgain(
  name: string,
  saved: { desired: string; rollout: Uint8Array },
  { apps, newId, nowMs, chooseImages }: RecoveredRecordsOptions,
): Promise<void> {
  const { revision, phase, serving, completedIds, failures } = fromBinary(AppRolloutSchema, saved.rollout);
  const hasFailed = phase === "failed" && revision === saved.desired;
  const revisions = apps.revisions.list(name);
  // Choose the application's revision to recover. The backup may lack the desired revision, if that had not
  // yet reached the node that made the backup. In that case, fall back to the revision that was serving.
  const base = [hasFailed ? serving : saved.desired, serving, saved.desired]
    .map((wanted) => revisions.find(({ key }) => key === wanted)).find((each) => each !== undefined);
  if (base === undefined) return;
  const services = chooseImages === undefined
    ? base.value.services
    : await chooseImages(name, base.value.services);
  if (services === undefined) return;
  const number = numberOf(revisions[0].key) + 1;
  const key = revisionKey(number, newId());
  const value = create(AppRevisionSchema, {
    ...base.value,
    // Remove the services' bind mounts of project files, so that they use the stored copies on any node. The
    // recovered cluster may have a node with the same name as the old home node, but that node does not have
    // the project directory.
    services: services.map((release) => ({
      ...release,
      service: { ...release.service, template: awayFromHome(release.service.template), sentMounts: [] },
    })),
    number: BigInt(number),
    createdAtMs: BigInt(nowMs()),
    cause: "recovery",
    previous: base.key,
  });
  // Start the recovered application with a rollout state in which no replica is serving yet. Carry over the
  // list of completed jobs from the backup, so that they do not run again.
  const before = create(AppRolloutSchema, { revision, phase: "done", completedIds, failures });
  const addresses = applicationAddresses(name, value.services.map(({ service }) => service))
    .map(({ kind, value }) => `${kind}/${value}`);
  await apps.putRecord(
    name,
    { revision: key, isRemoving: false, removesVolumes: false, byMinority: false, addresses },
    { ...BY_CLUSTER, revision: value, rollout: before },
  );
}
