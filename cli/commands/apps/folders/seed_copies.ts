import type { RootAccess } from "../../../../agent/node/root_access.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import type { VolumeSeed } from "../../../compose/types.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { formatLines } from "../../../output/mod.ts";
import type { CopiedPart, Deployment, DeployTask } from "../deployment.ts";
import { entriesToRead, type Surveyor } from "../node_folders/survey.ts";
import { depthFor } from "./edit_plan.ts";
import { listFolder, sourceOf, summarize } from "./local_folder.ts";
import { updateVolume } from "./send_edits.ts";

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
    let copiedAtMs = 0;
    tasks.push({
      parts: [part],
      stop: () => Promise.resolve(void (copiedAtMs = Date.now())),
      finish: () => storeSummary(seed, { ...deployment, copiedAtMs }),
    });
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

/** Records what was copied, from which later deployments tell edits. That reads all files, so it waits until the application serves. */
async function storeSummary(
  seed: VolumeSeed,
  { copiedAtMs, api, io }: Deployment & { copiedAtMs: number },
): Promise<void> {
  using interrupt = untilInterrupted(io);
  try {
    const files = listFolder({ ...seed, untilMs: copiedAtMs });
    const summary = await summarize(files, {
      folder: seed.folder,
      depth: depthFor(files),
      signal: interrupt.signal,
    });
    await updateVolume({ ...seed, summary }, { api, interrupt, io, overwritten: [] });
  } catch (error) {
    await io.err(
      formatLines([
        `warning: the next deployment takes all files of ${sourceOf(seed)} for edits: ${reasonOf(error)}`,
      ]),
    );
  }
}
