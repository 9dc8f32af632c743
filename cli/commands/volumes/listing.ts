/** Declares `volume list` and `volume inspect`. They are separate from mod.ts, because cli/simple.ts contains them. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";

/** Adds the command `volume` with its subcommands that list volumes. Returns that command. */
export function addVolumeListing(program: Command, io: Io, finish: Finish): Command {
  const volume = program.command("volume").description(
    "list, mirror, export, back up and delete individual volumes",
  );
  clientCommand(volume, "list").description("list the volumes of all nodes")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./list.ts")).volumeList, { io, finish }));
  clientCommand(volume, "inspect").description("print all details of a volume, as JSON")
    .argument("<name>", "volume name, or the path of a managed directory")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./list.ts")).volumeInspect, { io, finish }));
  return volume;
}
