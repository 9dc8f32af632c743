import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { untilInterrupted } from "../../interrupt.ts";
import { formatLines } from "../../output/mod.ts";
import { Consent } from "../apps/consent.ts";
import { neededBy, selectServices } from "../apps/deploy.ts";
import { readProject } from "../apps/read_project.ts";
import { useDeployedFolders } from "../apps/node_folders/known_folders.ts";
import { sourceOf } from "../apps/folders/local_folder.ts";
import { findEdits } from "../apps/folders/send_edits.ts";
import { outlineOfFiles } from "../project.ts";
import type { Targets } from "./targets.ts";

/**
 * Warns if the project's services mount files that were edited since the last deployment. With Docker, a restart would apply them.
 * A failure to find that out is only a note: the command has done its work.
 */
export async function warnOfUnsentEdits(targets: Targets): Promise<void> {
  const lines = await unsentEdits(targets).then(
    (paths) => paths.map((path) => `warning: your edit of ${path} is not applied; "hypercore up" sends it`),
    (error) => [`note: cannot tell whether the project has edits for "hypercore up": ${reasonOf(error)}`],
  );
  await targets.io.err(formatLines(lines));
}

/** Returns the edited folders, and the edited files by their path in the container. */
async function unsentEdits({ selections, api, io, options }: Targets): Promise<string[]> {
  const outline = selections.length === 0 ? undefined : await outlineOfFiles({ options, io });
  const { services } = selections.find(({ application }) => application === outline?.name) ?? {};
  if (services === undefined) return [];
  const project = await readProject({ ...options, services }, io);
  const { application } = project;
  const action = "Cannot look for unsent edits";
  await useDeployedFolders(project, { api, action, options, io });
  if ((await Consent.of({ project, options, api, action, io })).isNeeded) return [];
  using interrupt = untilInterrupted(io);
  const paths = new Set<string>();
  for (const seed of neededBy(services, project).seeds) {
    const { edited, now } = await findEdits(seed, { api, interrupt });
    if ((seed.isReadOnly ? edited : edited.intersection(now.parts)).size > 0) paths.add(sourceOf(seed));
  }
  if (selectServices(application, services).some(({ template }) => template!.files.length > 0)) {
    const request = { application, services, pullPolicy: "missing", dryRun: true };
    for await (const { event } of api.client(AppService).deploy(request, interrupt.callOptions)) {
      const fields = event.case === "plan" ? event.value.changes.flatMap(({ fields }) => fields) : [];
      for (const { field } of fields) if (field.startsWith("file ")) paths.add(field);
    }
  }
  return [...paths];
}
