/**
 * `hypercore offsite`, for backups of the whole cluster in a target outside it,
 * and `recover`, which brings a lost cluster back from there.
 * Secrets of the target come from files or the terminal, never from arguments.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { MAX_BACKUP_SECONDS, MAX_KEPT_BACKUPS, MIN_BACKUP_SECONDS } from "../../../agent/spec/backup_plan.ts";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, parsed } from "../../options/mod.ts";
import { parseTime } from "../../parse/backup.ts";
import { parseDuration } from "../../parse/duration.ts";
import { parseInteger } from "../../parse/values.ts";
import { onlyFlag } from "../../options/settings.ts";

const TARGETS = "/FOLDER, s3:https://HOST/BUCKET, sftp:USER@HOST:/FOLDER or rest:https://HOST/PATH";

/** Adds the commands for backups outside the cluster. */
export function addOffsiteCommands(parent: Command, io: Io, finish: Finish): void {
  const commands = () => import("./offsite.ts");
  const credentials = () => new Option("--credentials <file>", "file with NAME=VALUE lines, for S3 and REST");
  const sshKey = () => new Option("--ssh-key <file>", "private key, for SFTP");
  const at = () =>
    parsed("--at <time>", "the newest backup up to this time (default: the newest)", parseTime);
  const offsite = parent.command("offsite").description("back up the whole cluster to a target outside it");
  clientCommand(offsite, "set").description("set the target, or change its settings")
    .argument("[target]", TARGETS)
    .addOption(credentials())
    .addOption(sshKey())
    .addOption(parsed("--every <time>", "interval of the backups (default: 1h)", parseInterval))
    .addOption(parsed("--keep <n>", "keep the newest N backups (default: 24)", (text) => parseCount(text, 1)))
    .addOption(
      parsed(
        "--keep-daily <n>",
        "also keep one backup per day for N days (default: 30)",
        (text) => parseCount(text, 0),
      ),
    )
    .option(
      "--key-file <file>",
      "recovery key, or - for standard input (default: the known one, or a new one)",
    )
    .addOption(
      onlyFlag(
        new Option("--take-over", "take over another cluster's target; that cluster stops backing up to it"),
      ),
    )
    .addOption(jsonOption())
    .action(async (target, options) => finish(await (await commands()).offsiteSet(target, options, io)));
  clientCommand(offsite, "status").description("show the target and its backups; fails if they are late")
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).offsiteStatus(options, io)));
  clientCommand(offsite, "backup").description("back up the cluster now")
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).offsiteBackup(options, io)));
  clientCommand(offsite, "restore").description("create a new volume from an offsite backup")
    .argument("<name>", "name or id of the volume that was backed up")
    .addOption(at())
    .option(
      "--as <name>",
      "name of the new volume (default: the original name, plus the backup's time if that is taken)",
    )
    .addOption(jsonOption())
    .action(async (name, options) => finish(await (await commands()).offsiteRestore(name, options, io)));
  clientCommand(offsite, "key").description("print the recovery key")
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).offsiteKey(options, io)));
  clientCommand(offsite, "remove").description("forget the target and the key; its backups stay")
    .addOption(jsonOption())
    .action(async (options) => finish(await (await commands()).offsiteRemove(options, io)));
  clientCommand(parent, "recover").description("bring a lost cluster back from its offsite backups")
    .argument("<target>", TARGETS)
    .addOption(credentials())
    .addOption(sshKey())
    .option("--key-file <file>", "recovery key (default: asked for, or read from standard input)")
    .addOption(at())
    .addOption(
      onlyFlag(
        new Option("--read-only", "never write to the target, to test recovery while the real cluster runs"),
      ),
    )
    .addOption(jsonOption())
    .action(async (target, options) => finish(await (await commands()).recover(target, options, io)));
}

/** Parses the interval of backups to seconds. */
function parseInterval(text: string): number {
  return Math.floor(
    parseDuration(text, { minMs: MIN_BACKUP_SECONDS * 1000, maxMs: MAX_BACKUP_SECONDS * 1000 }) / 1000,
  );
}

function parseCount(text: string, min: number): number {
  return parseInteger(text, min, MAX_KEPT_BACKUPS);
}
