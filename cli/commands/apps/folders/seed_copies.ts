import type { RootAccess } from "../../../../agent/node/root_access.ts";
import type { VolumeSeed } from "../../../compose/types.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { CopiedPart, Deployment, DeployTask } from "../deployment.ts";
import { entriesToRead, type Surveyor } from "../node_folders/survey.ts";
import { sourceOf } from "./local_folder.ts";

/**
 * Returns a task for each new folder of the project that this node copies itself: because Docker still writes it, or because it shares
 * its volume with one of the `others`. Sets `isCopied` of these seeds.
 */
export async function planSeedCopies(
  seeds: readonly VolumeSeed[],
  { root, others, ...deployment }: Surveyor & { others: readonly CopiedPart[] },
): Promise<DeployTask[]> {
  if (root === undefined) return [];
  const { project, options } = deployment;
  const tasks: DeployTask[] = [];
  const copied = options.fromDocker ? project.application.sources!.copies : others;
  for (const seed of seeds.filter(({ volume }) => copied.some((each) => each.volume === volume))) {
    const part = await seedPart(seed, { ...deployment, root });
    if (part === undefined) continue;
    seed.isCopied = true;
    tasks.push({ parts: [part] });
  }
  return tasks;
}

/** Returns undefined if the agent would not read the seed, such as a folder around its own data. */
async function seedPart(
  seed: VolumeSeed,
  { root, api, action, io }: Deployment & { root: RootAccess },
): Promise<CopiedPart | undefined> {
  const label = sourceOf(seed);
  const path = await Deno.realPath(label);
  const sources = root.sources(await entriesToRead([path], root));
  if (!["folder", "empty", "file"].includes((await sources.inspect(path)).kind)) return undefined;
  using interrupt = untilInterrupted(io);
  const sizeBytes = await sources.measure({ path, excluded: [] }, interrupt.signal).catch(
    api.failure(action, interrupt),
  );
  return {
    label,
    path,
    sizeBytes,
    volume: seed.volume,
    subpath: [seed.subpath, seed.file].filter(Boolean).join("/"),
  };
}
