import { create, equals, fromBinary } from "@bufbuild/protobuf";
import {
  AppFoldersSchema,
  AppRecordSchema,
  AppRevisionSchema,
  AppRolloutSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type SavedRecord, SavedRecordSchema } from "../../../proto/gen/hypercore/v1/offsite_pb.ts";
import { applicationAddresses } from "../../scheduling/apps/check_application.ts";
import { BY_CLUSTER } from "../../scheduling/apps/home_node/token_changes.ts";
import { limitsTokens } from "../../spec/home/project_home.ts";
import type { AppStore } from "../../scheduling/apps/app_store.ts";
import { numberOf, revisionKey } from "../../cluster/state/core/revision_key.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { Records, RecordStore } from "../../cluster/records/records.ts";
import { SETTING_PREFIX } from "../settings/setting_records.ts";
import { awayFromHome } from "../../spec/home/home_paths.ts";

const APP = "app/";
const ROLLOUT = "app-rollout/";
const APP_PARTS = ["content/", "app-revision/"];
/** Prefixes of the other records that a backup has, in the order of their recovery. The rest is about nodes, which are gone then. */
const COPIED = [
  "secret/",
  "registry/",
  "app-hostnames/",
  "app-folders/",
  "app-home/",
  "acme-account/",
  "domain-certificate/",
  "api-token/",
  "certificate/api-key",
  "schedule-run/",
  "schedule/",
];

export interface RecoveredRecordsOptions {
  records: Pick<Records, "list" | "put">;
  apps: Pick<AppStore, "record" | "revisions" | "rollout" | "putRecord">;
  newId: () => string;
  nowMs: () => number;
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
  // Suspended settings too: without the trusted proxies, lists of allowed addresses could admit all clients of a load balancer.
  const settings = records.table.withPrefix(SETTING_PREFIX).filter(({ value }) => value !== undefined);
  return [
    ...settings.map((record) => saved(record, records.writers.unconfirmedWriter(record))),
    ...[...COPIED, ...APP_PARTS, ROLLOUT, APP].flatMap((prefix) => records.list(prefix)).map((record) =>
      saved(record)
    ),
  ];
}

/**
 * Returns an application to which root has given paths of a node in this cluster, also one that is down. A backup could replace its
 * home and its services. `copied` are the records that an interrupted recovery may have stored itself.
 */
export function applicationOfRoot(
  apps: Pick<AppStore, "allDirectories">,
  copied: readonly SavedRecord[],
): string | undefined {
  for (const [name, directories] of apps.allDirectories()) {
    const saved = copied.find(({ key }) => key === `app-folders/${name}`);
    const isCopied = saved &&
      equals(AppFoldersSchema, directories, fromBinary(AppFoldersSchema, saved.value));
    if (limitsTokens(directories) && !isCopied) return name;
  }
}

/** Reports whether a record of a backup describes an application. Its secrets and schedules have keys of their own. */
export function isRecordOf(application: string, { key }: SavedRecord): boolean {
  const [kind, owner] = key.split("/");
  return owner === application && /^(app|app-.+|content)$/.test(kind);
}

/**
 * Stores the records of a backup. Each application gets a new revision, whose rollout starts all its services in the order of their
 * dependencies. Applications and settings that exist already are left as they are. Returns the names of all.
 */
export async function recoverRecords(
  saved: readonly SavedRecord[],
  options: RecoveredRecordsOptions,
): Promise<string[]> {
  const copy = async (prefixes: readonly string[]) => {
    for (const prefix of prefixes) {
      const found = saved.filter(({ key }) => key.startsWith(prefix));
      await Promise.all(
        found.map(({ key, value, isSecret }) => options.records.put(key, value, { isSecret })),
      );
    }
  };
  const present = new Set(options.records.list(SETTING_PREFIX).map(({ key }) => key));
  for (const { key, value, isSecret, revokedWriter } of saved) {
    if (!key.startsWith(SETTING_PREFIX) || present.has(key)) continue;
    await options.records.put(key, value, { isSecret, revokedWriter });
  }
  await copy(COPIED);
  const names: string[] = [];
  for (const { key, value } of saved.filter(({ key }) => key.startsWith(APP))) {
    const name = key.slice(APP.length);
    const { isRemoving, revision } = fromBinary(AppRecordSchema, value);
    if (isRemoving) continue;
    names.push(name);
    if (options.apps.record(name) !== undefined) continue;
    await copy(APP_PARTS.map((prefix) => `${prefix}${name}/`));
    const rollout = saved.find((each) => each.key === `${ROLLOUT}${name}`)?.value ?? new Uint8Array();
    await rollOutAgain(name, { desired: revision, rollout }, options);
  }
  return names;
}

async function rollOutAgain(
  name: string,
  saved: { desired: string; rollout: Uint8Array },
  { apps, newId, nowMs }: RecoveredRecordsOptions,
): Promise<void> {
  const { revision, phase, serving, completedIds, failures } = fromBinary(AppRolloutSchema, saved.rollout);
  const hasFailed = phase === "failed" && revision === saved.desired;
  const revisions = apps.revisions(name);
  // The revision may not have reached the node that made the backup.
  const base = [hasFailed ? serving : saved.desired, serving, saved.desired]
    .map((wanted) => revisions.find(({ key }) => key === wanted)).find((each) => each !== undefined);
  if (base === undefined) return;
  const number = numberOf(revisions[0].key) + 1;
  const key = revisionKey(number, newId());
  const value = create(AppRevisionSchema, {
    ...base.value,
    // A new node may have the name of the home, but does not have its files.
    services: base.value.services.map((release) => ({
      ...release,
      service: { ...release.service!, template: awayFromHome(release.service!.template!) },
    })),
    number: BigInt(number),
    createdAtMs: BigInt(nowMs()),
    cause: "recovery",
    previous: base.key,
  });
  // No replica serves, but completed jobs must not run again.
  const before = create(AppRolloutSchema, { revision, phase: "done", completedIds, failures });
  const addresses = applicationAddresses(name, value.services.map(({ service }) => service!))
    .map(({ kind, value }) => `${kind}/${value}`);
  await apps.putRecord(name, {
    revision: key,
    isRemoving: false,
    removesVolumes: false,
    byMinority: false,
    addresses,
  }, { ...BY_CLUSTER, revision: value, rollout: before });
}
