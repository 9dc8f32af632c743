/**
 * `hypercore backup offsite`, which backs up the whole cluster to an external target, and `backup recover`,
 * which rebuilds a lost cluster from that target. The target's secrets come from files or the terminal, never
 * from arguments.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import { MAX_KEPT_BACKUPS } from "../../../../agent/spec/backup_plan.ts";
import type { Finish } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { clientCommand, jsonOption, lazyAction, parsed, switchOption } from "../../../options/mod.ts";
import { parseIntervalSeconds } from "../../../parse/backup.ts";
import { parseTime } from "../../../parse/backup_time.ts";
import { parseInteger } from "../../../parse/values.ts";
import { onlyFlag } from "../../../options/settings.ts";

const TARGETS =
  "where the backups are stored: /DIRECTORY, s3:https://HOST/BUCKET, sftp:USER@HOST:/DIRECTORY or rest:https://HOST/PATH";

/** Adds the commands for backups outside the cluster. */
export function addOffsiteCommands(parent: Command, io: Io, finish: Finish): void {
  const commands = () => import("./offsite.ts");
  const credentials = () =>
    new Option(
      "--credentials <file>",
      "file with the credentials for an S3 or REST target, as NAME=VALUE lines",
    );
  const sshKey = () => new Option("--ssh-key <file>", "SSH private key for an SFTP target");
  const at = () =>
    parsed(
      "--at <time>",
      "use the backup as of this time, such as 2h or yesterday (default: the newest)",
      parseTime,
    );
  const offsite = parent.command("offsite").description(
    "manage offsite backups, which store the whole cluster's data outside the cluster",
  );
  clientCommand(offsite, "set").description("turn on offsite backups, or change their target or schedule")
    .argument("[target]", TARGETS)
    .addOption(credentials())
    .addOption(sshKey())
    .addOption(parsed("--every <time>", "time between backups (default: 1h)", parseIntervalSeconds))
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
      "file with the recovery key that encrypts the backups, or - for standard input (default: the current key, or a new one)",
    )
    .addOption(
      switchOption(
        "--take-over",
        "use a target that another cluster backs up to; that cluster then stops backing up to it",
      ),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).offsiteSet, { io, finish }));
  clientCommand(offsite, "status").description(
    "show the offsite target and its backups; exits with 1 if backups are overdue or have a problem",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).offsiteStatus, { io, finish }));
  clientCommand(offsite, "backup").description("make an offsite backup of the whole cluster now")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).offsiteBackup, { io, finish }));
  clientCommand(offsite, "restore").description("create a new volume from an offsite backup")
    .argument("<name>", "name or id of the volume that was backed up")
    .addOption(at())
    .option(
      "--as <name>",
      "name of the new volume (default: the old name, with the backup's time appended if that name is in use)",
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).offsiteRestore, { io, finish }));
  clientCommand(offsite, "key").description(
    "print the recovery key, which you need to read the offsite backups if the cluster is lost",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).offsiteKey, { io, finish }));
  clientCommand(offsite, "remove").description(
    "turn off offsite backups and forget the recovery key; existing backups stay at the target",
  )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).offsiteRemove, { io, finish }));
  clientCommand(parent, "recover").description(
    "rebuild a lost cluster from its offsite backups, on a new and empty cluster",
  )
    .argument("<target>", TARGETS)
    .addOption(credentials())
    .addOption(sshKey())
    .option(
      "--key-file <file>",
      "file with the recovery key (default: prompt for the key, or read it from standard input)",
    )
    .addOption(at())
    .addOption(
      switchOption(
        "--read-only",
        "do not write to the target, so that you can test recovery while the real cluster is running",
      ),
    )
    .addOption(
      onlyFlag(
        new Option(
          "--missing-images <decision>",
          "if a registry no longer has an image of the backup: start the tag's current image, or keep the digest and leave the service down (default: ask)",
        ).choices(["current", "keep"] as const),
      ),
    )
    .addOption(switchOption("-y, --yes", "with --read-only: do not ask for confirmation"))
    .addOption(jsonOption())
    .action(lazyAction(async () => (await commands()).recover, { io, finish }));
}

function parseCount(text: string, min: number): number {
  return parseInteger(text, min, MAX_KEPT_BACKUPS);
}
