/**
 * `hypercore volume`: lists, inspects and removes the volumes of all nodes,
 * backs them up and restores them, and exports and imports them as tar archives.
 * Backups of a whole application are in apps/, those of the cluster in offsite/.
 */

import { type Command, Option } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, parsed } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseTime } from "../../parse/backup.ts";
import { parseCopies, parseVolumeSize } from "../../parse/mounts.ts";

/** Adds the commands for volumes and their backups. */
export function addVolumeCommands(program: Command, io: Io, finish: Finish): void {
  const volume = program.command("volume").description("manage volumes, their archives and backups");
  clientCommand(volume, "list").description("list the volumes of all nodes")
    .addOption(jsonOption())
    .action(async (options) => {
      const { volumeList } = await import("./volume.ts");
      finish(await volumeList(options, io));
    });
  clientCommand(volume, "inspect").description("print everything known about a volume, as JSON")
    .argument("<name>", "volume name, or its path")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { volumeInspect } = await import("./volume.ts");
      finish(await volumeInspect(name, options, io));
    });
  addCopyCommands(volume, io, finish);
  clientCommand(volume, "backup").description("back up a volume to another node now")
    .argument("<name>", "volume name, or its path")
    .option("--node <node>", "its node, if several have a volume with this name")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { volumeBackup } = await import("./volume.ts");
      finish(await volumeBackup(name, options, io));
    });
  clientCommand(volume, "restore").description("create a new volume from a backup")
    .argument("<name>", "name or id of the volume that was backed up")
    .addOption(parsed("--at <time>", "the newest backup up to this time (default: the newest)", parseTime))
    .option(
      "--as <name>",
      "name of the new volume (default: the original name, plus the backup's time if that is taken)",
    )
    .option("--node <node>", "node of the new volume (default: this agent's)")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { volumeRestore } = await import("./volume.ts");
      finish(await volumeRestore(name, options, io));
    });
  clientCommand(volume, "acknowledge").description("dismiss the notice that a volume was restored")
    .argument("<name>", "volume name, or its path")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { volumeAcknowledge } = await import("./volume.ts");
      finish(await volumeAcknowledge(name, options, io));
    });
  clientCommand(volume, "remove").description("delete volumes and their data")
    .argument("<name...>", "volume names, or covered folders")
    .option("--node <node>", "its node, if several have a volume with this name")
    .option("--lost", "forget a volume whose data is missing on its node, to free its name")
    .option("--backups", "delete its backups, and not the volume")
    .addOption(jsonOption())
    .action(async (names, options) => {
      const { volumeRemove } = await import("./volume.ts");
      finish(await volumeRemove(names, options, io));
    });
  clientCommand(volume, "export").description(
    "write the files of a volume to standard output, as a tar archive",
  )
    .argument("<name>", "volume name, or its path")
    .option("--node <node>", "its node, if several have a volume with this name")
    .action(async (name, options) => {
      const { volumeExport } = await import("./volume.ts");
      finish(await volumeExport(name, options, io));
    });
  clientCommand(volume, "import").description(
    "create a volume with the files of a tar archive from standard input",
  )
    .argument("<name>", "name of the new volume")
    .option("--node <node>", "node of the new volume (default: this agent's)")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { volumeImport } = await import("./volume.ts");
      finish(await volumeImport(name, options, io));
    });
}

function addCopyCommands(volume: Command, io: Io, finish: Finish): void {
  const load = () => import("./copies.ts");
  const copies = () =>
    onlyFlag(parsed("--copies <count>", "number of nodes that keep a live copy, 1 to 3", parseCopies));
  clientCommand(volume, "set").description("change a volume's copies, snapshots or size limit")
    .argument("<name>", "volume name, or its path")
    .addOption(copies())
    .addOption(onlyFlag(parsed("--min-copies <count>", "confirm no write on fewer copies", parseCopies)))
    .addOption(onlyFlag(new Option("--snapshots", "keep it in a disk image even without mirrors")))
    .addOption(onlyFlag(new Option("--no-snapshots", "keep it in a plain folder unless it has mirrors")))
    .addOption(
      onlyFlag(parsed("--size <bytes>", "size limit of its disk image, e.g. 50g", parseVolumeSize)),
    )
    .addOption(jsonOption())
    .action(async (name, options) => finish(await (await load()).volumeSet(name, options, io)));
  clientCommand(volume, "compare").description("compare the copies of a mirrored volume now")
    .argument("<name>", "volume name, or its path")
    .addOption(jsonOption())
    .action(async (name, options) => finish(await (await load()).volumeCompare(name, options, io)));
  clientCommand(volume, "default").description("show or set the number of copies of new volumes")
    .addOption(copies())
    .addOption(jsonOption())
    .action(async (options) => finish(await (await load()).volumeDefault(options, io)));
}
