/** Declares `image list`. It is separate from mod.ts, because cli/simple.ts contains only this subcommand. */

import type { Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";

/** Adds the command `image` with its subcommand `list`. Returns that command. */
export function addImageListing(program: Command, io: Io, finish: Finish): Command {
  const image = program.command("image").description(
    "list, pull, load, push and remove images",
  );
  clientCommand(image, "list").description("list the node's images")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./list.ts")).imageList, { io, finish }));
  return image;
}
