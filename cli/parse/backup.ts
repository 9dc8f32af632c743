import type { BackupPolicy } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import {
  MAX_BACKUP_SECONDS,
  MAX_BACKUP_STORES,
  MAX_KEPT_BACKUPS,
  MIN_BACKUP_SECONDS,
} from "../../agent/spec/backup_plan.ts";
import { parseDuration } from "./duration.ts";
import { printable } from "../output/mod.ts";
import { parseInteger } from "./values.ts";

/** The error message for the unsupported key `restore-after`, with a remedy. */
const NO_AUTOMATIC_RESTORE =
  "restore-after is not supported, because a failover to a backup would discard confirmed writes; " +
  'remove it, and mirror the data with "hypercore up --copies 2" or "hypercore volume set NAME --copies 2"';

/** Backup policy of a spawn request; zeros mean the defaults. */
export type BackupFields = Omit<BackupPolicy, "$typeName" | "$unknown">;

/** Parses a backup policy: `every=TIME[,stores=N][,keep=N][,keep-daily=N]`. */
export function parseBackupPolicy(text: string): BackupFields {
  const policy: BackupFields = { everySeconds: 0, stores: 0, keep: 0 };
  for (const part of text.split(",")) {
    const [key] = part.split("=", 1);
    const value = part.slice(key.length + 1);
    if (key === "every") policy.everySeconds = parseIntervalSeconds(value);
    else if (key === "restore-after") throw new Error(NO_AUTOMATIC_RESTORE);
    else if (key === "stores") policy.stores = parseInteger(value, 1, MAX_BACKUP_STORES);
    else if (key === "keep") policy.keep = parseInteger(value, 1, MAX_KEPT_BACKUPS);
    else if (key === "keep-daily") policy.keepDaily = parseInteger(value, 0, MAX_KEPT_BACKUPS);
    else throw new Error(`"${printable(key)}" is not one of every, stores, keep and keep-daily`);
  }
  if (policy.everySeconds === 0) throw new Error("every=TIME is missing, for example every=15m");
  return policy;
}

/** Parses the backup policy of an application: like {@linkcode parseBackupPolicy}, or `off`, which has a zero interval. */
export function parseAppBackup(text: string): BackupFields {
  return text === "off" ? { everySeconds: 0, stores: 0, keep: 0 } : parseBackupPolicy(text);
}

export function parseIntervalSeconds(text: string): number {
  return Math.floor(
    parseDuration(text, { minMs: MIN_BACKUP_SECONDS * 1000, maxMs: MAX_BACKUP_SECONDS * 1000 }) / 1000,
  );
}
