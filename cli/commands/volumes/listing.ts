/** Declares `volume list` and `volume inspect`. They are separate from mod.ts, because cli/simple.ts contains only these. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption } from "../../options/mod.ts";

/** Adds the command `volume` with its subcommands that list volumes. Returns that command. */
export function addVolumeListing(program: Command, io: Io, finish: Finish): Command {
  const volume = program.command("volume").description(
    "list, mirror, export, back up and delete individual volumes",
  );
  clientCommand(volume, "list").description("list the volumes of all nodes")
    .addOption(jsonOption())
    .action(async (options) => {
      const { volumeList } = await import("./list.ts");
      finish(await volumeList(options, io));
    });
  clientCommand(volume, "inspect").description("print all details of a volume, as JSON")
    .argument("<name>", "volume name, or the path of a managed directory")
    .addOption(jsonOption())
    .action(async (name, options) => {
      const { volumeInspect } = await import("./list.ts");
      finish(await volumeInspect(name, options, io));
    });
  return volume;
}
