/** Declares `volume create`. It is separate from mod.ts, because cli/simple.ts contains it. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";

/** Adds the subcommand `create` to the command `volume`. */
export function addVolumeCreate(volume: Command, io: Io, finish: Finish): void {
  newVolumeCommand(volume, "create").description(
    "create an empty volume, such as an external one of a Compose file",
  )
    .action(lazyAction(async () => (await import("./create.ts")).volumeCreate, { io, finish }));
}

/** Adds a subcommand that creates a volume on a node. */
export function newVolumeCommand(volume: Command, name: string) {
  return clientCommand(volume, name)
    .argument("<name>", "name of the new volume")
    .option(
      "--node <node>",
      "node on which to create the volume (default: the node that you are connected to)",
    )
    .addOption(jsonOption());
}
