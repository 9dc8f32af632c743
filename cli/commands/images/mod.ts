/**
 * `hypercore image`: pulls, loads, pushes, lists and removes images.
 * send_images.ts uploads archives, and exports images from docker, podman or buildah.
 * `deploy` uses it for the images that it has built.
 */

import { Argument, type Command } from "@commander-js/extra-typings";
import type { Finish } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { clientCommand, jsonOption, lazyAction } from "../../options/mod.ts";
import { addImageListing } from "./listing.ts";

/** Adds the commands for images. */
export function addImageCommands(program: Command, io: Io, finish: Finish): void {
  const image = addImageListing(program, io, finish);
  clientCommand(image, "pull").description("pull an image from its registry")
    .addArgument(new Argument("<ref>", "image name, e.g. nginx:1").argParser((text: string) => text))
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./image.ts")).imagePull, { io, finish }));
  clientCommand(image, "load").description(
    "load images from a tar archive, as written by docker save or in OCI layout",
  )
    .argument("[file]", "archive file (default: standard input)")
    .option(
      "--name <ref>",
      "name for the loaded image; if the archive has several, the repository name under which they keep their tags",
    )
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./image.ts")).imageLoad, { io, finish }));
  clientCommand(image, "push").description(
    "upload an image from the local Docker or Podman to the cluster, skipping layers that are already there",
  )
    .argument("<ref>", "image name, e.g. nginx:1")
    .option("--archive <file>", "read the image from this OCI archive instead of Docker or Podman")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./image.ts")).imagePush, { io, finish }));
  clientCommand(image, "remove").description("remove an image")
    .argument("<ref>", "image name, e.g. nginx:1")
    .addOption(jsonOption())
    .action(lazyAction(async () => (await import("./image.ts")).imageRemove, { io, finish }));
}
