import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { connectApi } from "../../client/mod.ts";
import { readApplication } from "../../compose/mod.ts";
import { settleCopies } from "../../compose/volume_copies.ts";
import { exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import type { BackupFields } from "../../parse/backup.ts";
import { printForecast } from "../cluster/check.ts";
import { Consent, reachesText } from "./consent.ts";
import { followRollout } from "./rollout.ts";

/** Options of `hypercore deploy`. */
export interface DeployOptions extends ClientOptions {
  file?: string[];
  projectName?: string;
  profile?: string[];
  envFile?: string[];
  backup?: BackupFields;
  copies?: number;
  dryRun?: true;
  yes?: true;
  json?: true;
}

/**
 * Runs `hypercore deploy`. Asks for consent to what the Compose files reach outside the project or the application, builds the images
 * and creates the volumes that they require, then calls `AppService.Deploy` and follows the rollout.
 */
export async function deploy(options: DeployOptions, io: Io): Promise<number> {
  const project = await readApplication({
    files: options.file ?? [],
    projectName: options.projectName,
    profiles: options.profile ?? [],
    envFiles: options.envFile ?? [],
    environment: io.environment(),
    cwd: Deno.cwd(),
  });
  const { application, notes, seeds, builds } = project;
  const { backup } = options;
  settleCopies(application, options.copies);
  const declaring = application.services.filter(({ template }) => backup && template!.backup);
  const kept = declaring.map(({ name }) => `${name} keeps the backup settings of its x-hypercore`);
  await io.err([...notes, ...kept].map((note) => `note: ${note}\n`).join(""));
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
  if (!isDryRun && builds.length + seeds.length > 0) {
    using interrupt = untilInterrupted(io);
    const { prepare } = await import("./prepare.ts");
    await prepare({ seeds, builds }, { api, action, application, interrupt, io });
  }
  const code = await followRollout({
    api,
    application: application.name,
    action,
    call: (callOptions) =>
      api.client(AppService).deploy({ application, backup, dryRun: isDryRun }, callOptions),
    json: options.json,
    isDryRun,
    reaches: consent.reaches,
  }, io);
  if (code === exitCode.ok && !isDryRun) await printForecast(application.name, api, io);
  return code;
}
