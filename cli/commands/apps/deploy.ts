import { resolve } from "node:path";
import { withDependencies } from "../../../agent/scheduling/apps/core/releases.ts";
import { requestedVolumes } from "../../../agent/spec/mounts.ts";
import { type Application, AppService, type Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { readApplication } from "../../compose/mod.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { settleCopies } from "../../compose/volume_copies.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions, ProjectOptions } from "../../options/mod.ts";
import type { BackupFields } from "../../parse/backup.ts";
import { printable } from "../../output/mod.ts";
import { serviceNameOf } from "../../parse/values.ts";
import { composeInput } from "../project.ts";
import { printForecast } from "../cluster/check.ts";
import { Consent, reachesText } from "./consent.ts";
import { ProjectNotes } from "./notes.ts";
import { followRollout } from "./rollout.ts";
import { sourceOf } from "./folders/local_folder.ts";

export interface DeployOptions extends ClientOptions, ProjectOptions {
  deps?: boolean;
  forceRecreate?: true;
  backup?: BackupFields;
  copies?: number;
  overwrite?: string[];
  pull?: string;
  dryRun?: true;
  yes?: true;
  json?: true;
}

/**
 * Runs `hypercore deploy [SERVICE…]`. Asks for consent to what the Compose files reach outside the project or the application, builds the images
 * and creates the volumes that they require, then calls `AppService.Deploy` and follows the rollout.
 */
export async function deploy(given: readonly string[], options: DeployOptions, io: Io): Promise<number> {
  const project = await readProject({ ...options, services: given }, io);
  const named = selectServices(project.application, given).map(({ name }) => name);
  const needed = options.deps === false ? named : withDependencies(project.application.services, named);
  const services = given.length === 0 ? [] : needed;
  return await deployProject(
    project,
    { ...options, services, recreated: options.forceRecreate ? named : [] },
    io,
  );
}

/** Deploys a project that was read. `services` and `recreated` are as in `DeployRequest`. */
export async function deployProject(
  project: ComposeApplication,
  { services, recreated, ...options }: DeployOptions & { services: string[]; recreated?: string[] },
  io: Io,
): Promise<number> {
  const { application, notes } = project;
  const { seeds, folderVolumes, builds } = neededBy(services, project);
  const overwritten = (options.overwrite ?? []).map((folder) => resolve(io.cwd(), folder));
  const unknown = overwritten.find((path) => !seeds.some((seed) => sourceOf(seed) === path));
  if (unknown !== undefined) {
    throw new UsageError(
      `--overwrite: "${
        printable(unknown)
      }" is not a project folder that is synced to a volume; use the path from the warning`,
    );
  }
  const { backup, pull: pullPolicy } = options;
  settleCopies(application, options.copies);
  const declaring = application.services.filter(({ template }) => backup && template!.backup);
  const kept = declaring.map(({ name }) => `${name} ignores --backup, because it sets x-hypercore.backup`);
  const shown = new ProjectNotes(project, { io, printsAll: options.dryRun === true });
  await shown.print([...notes, ...kept]);
  const api = connectApi(options, io);
  const action = `Cannot deploy "${application.name}"`;
  const isDryRun = options.dryRun === true;
  const consent = await Consent.of(project, { api, io });
  if (consent.isNeeded && !isDryRun && !options.yes) await consent.ask(action, io);
  else if (!options.json) await io.out(reachesText(consent.reaches));
  if (!isDryRun) await consent.remember(io);
  if (isDryRun) {
    await io.err(builds.map(({ image }) => `note: the image ${image} will be built here\n`).join(""));
  }
  if (builds.length + seeds.length + folderVolumes.length > 0) {
    using interrupt = untilInterrupted(io);
    const { prepare } = await import("./prepare.ts");
    await prepare({ seeds, folderVolumes, builds }, {
      overwritten,
      isDryRun,
      api,
      action,
      application,
      services,
      pullPolicy,
      interrupt,
      io,
    });
  }
  const code = await followRollout({
    api,
    application: application.name,
    action,
    call: (callOptions) =>
      api.client(AppService).deploy({
        application,
        services,
        recreated,
        backup,
        pullPolicy,
        dryRun: isDryRun,
      }, callOptions),
    json: options.json,
    isDryRun,
    reaches: consent.reaches,
  }, io);
  if (isDryRun) return code;
  await printForecast(application.name, { api, io, notes: shown, hasFailed: code !== exitCode.ok });
  if (code === exitCode.ok) await shown.remember();
  return code;
}

/** Reads the Compose files that the options select. */
export function readProject(
  options: DeployOptions & { services: readonly string[] },
  io: Io,
): Promise<ComposeApplication> {
  return readApplication({ ...composeInput(options, io), services: options.services });
}

/** Returns the services with these names; all without names. Throws {@linkcode UsageError} for an unknown one. */
export function selectServices({ name, services }: Application, given: readonly string[]): Service[] {
  return given.length === 0 ? services : given.map((text) => {
    const found = services.find(({ name }) => name === serviceNameOf(text));
    if (found !== undefined) return found;
    const known = services.map(({ name }) => name).join(", ");
    throw new UsageError(`"${name}" has no service "${printable(text)}", only ${known}`);
  });
}

/** Returns the images to build and the volumes to fill for these services; all without names. */
export function neededBy(
  names: readonly string[],
  project: ComposeApplication,
): Pick<ComposeApplication, "seeds" | "folderVolumes" | "builds"> {
  const templates = selectServices(project.application, names).map(({ template }) => template!);
  return {
    seeds: project.seeds.filter(({ volume }) =>
      templates.some((each) => requestedVolumes(each).includes(volume))
    ),
    folderVolumes: project.folderVolumes,
    builds: project.builds.filter(({ image }) => templates.some(({ imageRef }) => imageRef === image)),
  };
}
