/**
 * `hypercore volume`: lists, inspects and removes the volumes of all nodes, backs them up and restores them,
 * and exports and imports them as tar archives. Backups of a whole application or of the cluster are in
 * ../backup/.
 */

import { type Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction, parsed, switchOption } from "../../options/mod.ts";
import { onlyFlag } from "../../options/settings.ts";
import { parseTime } from "../../parse/backup_time.ts";
import { parseCopies, parseVolumeSize } from "../../parse/mounts.ts";
import { addVolumeCreate, newVolumeCommand } from "./declare_create.ts";
import { addVolumeListing } from "./listing.ts";

/** Adds the commands for volumes and their backups. */
export function addVolumeCommands(program: Command, io: Io, finish: Finish): void {
  const volume = addVolumeListing(program, io, finish);
  addCopyCommands(volume, io, finish);
  clientCommand(volume, "backup").description("back up a volume to another node now")
    .argument("<name>", "volume name, or the path of a managed directory")
    .option("--node <node>", "the node that has the volume, if several nodes have one with this name")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./volume.ts")).volumeBackup, { io, finish }));
  clientCommand(volume, "restore").description("create a new volume from a backup")
    .argument("<name>", "name or id of the volume that was backed up")
    .addOption(
      parsed(
        "--at <time>",
        "use the backup as of this time, such as 2h or yesterday (default: the newest)",
        parseTime,
      ),
    )
    .option(
      "--as <name>",
      "name of the new volume (default: the old name, with the backup's time appended if that name is in use)",
    )
    .option(
      "--node <node>",
      "node on which to create the volume (default: the node that you are connected to)",
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./volume.ts")).volumeRestore, { io, finish }));
  clientCommand(volume, "acknowledge").description(
    "dismiss the notice that a volume was restored, or allow an empty volume in place of a lost one",
  )
    .argument("<name>", "volume name, or the path of a managed directory")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./volume.ts")).volumeAcknowledge, { io, finish }));
  clientCommand(volume, "remove").description("delete volumes and their data")
    .argument("<name...>", "volume names, or paths of managed directories")
    .option("--node <node>", "the node that has the volume, if several nodes have one with this name")
    .option(
      "--lost",
      "remove the record of a volume whose data is missing on its node, so that its name can be used again",
    )
    .option("--backups", "delete only the volume's backups, and keep the volume")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./volume.ts")).volumeRemove, { io, finish }));
  clientCommand(volume, "export").description(
    "write the files of a volume to standard output, as a tar archive",
  )
    .argument("<name>", "volume name, or the path of a managed directory")
    .option("--node <node>", "the node that has the volume, if several nodes have one with this name")
    .action(lazyAction(async () => (await import("./volume.ts")).volumeExport, { io, finish }));
  addVolumeCreate(volume, io, finish);
  newVolumeCommand(volume, "import").description("create a volume from a tar archive on standard input")
    .action(lazyAction(async () => (await import("./volume.ts")).volumeImport, { io, finish }));
}

function addCopyCommands(volume: Command, io: Io, finish: Finish): void {
  const load = () => import("./copies.ts");
  const copies = () =>
    onlyFlag(
      parsed(
        "--copies <count>",
        "number of copies, 1 to 3; without --min-copies, 2 copies get a spare on a third node",
        parseCopies,
      ),
    );
  const minCopies = () =>
    onlyFlag(
      parsed(
        "--min-copies <count>",
        "copies that must have each write (default 2), with no spare; with 1, a node's failure can lose writes",
        parseCopies,
      ),
    );
  clientCommand(volume, "set").description("change a volume's mirroring, snapshots or size limit")
    .argument("<name>", "volume name, or the path of a managed directory")
    .addOption(copies())
    .addOption(minCopies())
    .addOption(
      switchOption(
        "--snapshots",
        "store the volume in a disk image, which supports snapshots, even if it is not mirrored",
      ),
    )
    .addOption(
      switchOption("--no-snapshots", "store the volume in a plain directory, unless it is mirrored"),
    )
    .addOption(
      onlyFlag(parsed("--size <bytes>", "size limit of the volume's disk image, e.g. 50g", parseVolumeSize)),
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await load()).volumeSet, { io, finish }));
  clientCommand(volume, "compare").description(
    "check now that all copies of a mirrored volume have the same content",
  )
    .argument("<name>", "volume name, or the path of a managed directory")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await load()).volumeCompare, { io, finish }));
  clientCommand(volume, "default").description("show or set how many nodes keep a copy of each new volume")
    .addOption(copies())
    .addOption(minCopies())
    .addOption(jsonOption())
    .action(lazyAction(async () => (await load()).volumeDefault, { io, finish }));
}
