import { resolve } from "node:path";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { readApplication } from "../../compose/mod.ts";
import type { ComposeApplication } from "../../compose/types.ts";
import { exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { printable } from "../../output/mod.ts";
import type { BackupFields } from "../../parse/backup.ts";
import { printForecast } from "../cluster/check.ts";
import { Consent, reachesText } from "./consent.ts";
import { ProjectNotes } from "./notes.ts";
import { followRollout } from "./rollout.ts";

/** Options of `hypercore deploy`. */
export interface DeployOptions extends ClientOptions {
  file?: string[];
  projectName?: string;
  profile?: string[];
  envFile?: string[];
  backup?: BackupFields;
  overwrite?: string[];
  pull?: string;
  dryRun?: true;
  yes?: true;
  json?: true;
}

/**
 * Runs `hypercore deploy`. Asks for consent to what the Compose files reach outside the project or the application, builds the images
 * and creates the volumes that they require, then calls `AppService.Deploy` and follows the rollout.
 */
export async function deploy(options: DeployOptions, io: Io): Promise<number> {
  const project = await readProject(options, io);
  const { application, notes, seeds, folderVolumes, builds } = project;
  const overwritten = (options.overwrite ?? []).map((folder) => resolve(folder));
  const unknown = overwritten.find((path) => !seeds.some(({ folder }) => folder === path));
  if (unknown !== undefined) {
    throw new UsageError(
      `--overwrite: "${printable(unknown)}" is no folder with a volume; give the one that a warning names`,
    );
  }
  const { backup, pull: pullPolicy } = options;
  const declaring = application.services.filter(({ template }) => backup && template!.backup);
  const kept = declaring.map(({ name }) => `${name} keeps the backup settings of its x-hypercore`);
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
    await prepare(project, { overwritten, isDryRun, api, action, application, pullPolicy, interrupt, io });
  }
  const code = await followRollout({
    api,
    application: application.name,
    action,
    call: (callOptions) =>
      api.client(AppService).deploy({ application, backup, pullPolicy, dryRun: isDryRun }, callOptions),
    json: options.json,
    isDryRun,
    reaches: consent.reaches,
  }, io);
  if (code === exitCode.ok && !isDryRun) {
    await printForecast(application.name, { api, io, notes: shown });
    await shown.remember();
  }
  return code;
}

/** Reads the Compose files that the options select. */
export function readProject(options: DeployOptions, io: Io): Promise<ComposeApplication> {
  return readApplication({
    files: options.file ?? [],
    projectName: options.projectName,
    profiles: options.profile ?? [],
    envFiles: options.envFile ?? [],
    environment: io.environment(),
    cwd: Deno.cwd(),
  });
}
