import { resolve } from "node:path";
import type { VolumeSeed } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment } from "../deployment.ts";

/** Throws if a folder has edits that this deployment would not send. No later one could, once the volume covers them. */
export async function requireSendableEdits(
  seed: VolumeSeed,
  { options, api, action, io }: Deployment,
): Promise<void> {
  const path = seed.folder;
  if (options.overwrite?.some((each) => resolve(io.cwd(), each) === path)) return;
  const { compareFolder, lossText, pathsText } = await import("../folders/send_edits.ts");
  using interrupt = untilInterrupted(io);
  const { conflicts } = (await compareFolder(seed, { api, interrupt, overwritten: [] })).plan;
  if (conflicts.length === 0) return;
  const { plan } = await compareFolder(seed, { api, interrupt, overwritten: [path] });
  throw new CommandError(printable(
    `${action}: the live files would hide your edits of ${path}, because they have their own version of ${
      pathsText(conflicts)
    }; move that folder elsewhere first, or add --overwrite ${path}, which ${lossText(plan)} there, ` +
      "and removes what services wrote to them",
    Infinity,
  ));
}
