import { mountsPart } from "../../../../agent/spec/volume_parts.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import { reasonOf } from "../../../../runtime/lib/errors.ts";
import { findApplication } from "../../../client/names.ts";
import { CommandError, exitCode } from "../../../exit.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import { formatLines } from "../../../output/mod.ts";
import type { Deployment, DeployTask } from "../deployment.ts";
import { followRollout } from "../rollout.ts";
import { lostFiles } from "./edit_plan.ts";
import { findConflict } from "./kept_files.ts";
import { sourceOf } from "./local_folder.ts";
import { compareFolder, lossText } from "./send_edits.ts";

/** Returns the task that says what `--overwrite` replaces and deletes at these absolute paths, and asks. Changes nothing. */
export async function planOverwrite(
  overwritten: readonly string[],
  deployment: Deployment,
): Promise<DeployTask> {
  const { project: { application, seeds, keptFiles }, action, api, io } = deployment;
  using interrupt = untilInterrupted(io);
  const { volumes } = await api.client(VolumeService).list({}).catch(api.failure(action));
  const options = { api, interrupt, overwritten };
  const lines: string[] = [];
  const writers: string[] = [];
  for (const each of [...seeds, ...keptFiles]) {
    const { volume } = each;
    const source = "path" in each ? each.path : sourceOf(each);
    if (!overwritten.includes(source) || !volumes.some(({ name, node }) => name === volume && node !== "")) {
      continue;
    }
    const plan = "path" in each
      ? await findConflict(each, options)
      : (await compareFolder(each, options)).plan;
    if (plan === undefined || lostFiles(plan).length === 0) continue;
    lines.push(
      `! --overwrite ${source} ${lossText(plan)} in the volume ${volume}; the old files are kept for a week`,
    );
    if (plan.conflicts.length === 0) continue;
    const users = application.services.filter(({ template }) => mountsPart(template!, each))
      .map(({ name }) => name);
    lines.push(`    a service has written there, so it first stops ${users.join(", ")}`);
    writers.push(...users);
  }
  return {
    paragraph: { text: formatLines(lines), needsConsent: lines.length > 0, isOnce: true },
    ...writers.length > 0 && stopping(writers, deployment),
  };
}

/** Returns the steps that stop services and start them again. Otherwise they would go on writing to open files that no longer exist. */
function stopping(names: readonly string[], { project, action, api, io }: Deployment): DeployTask {
  const application = project.application.name;
  let services: string[] = [];
  const call = async (verb: "stop" | "start") => {
    if (services.length === 0) return;
    const code = await followRollout({
      api,
      application,
      action,
      call: (options) => api.client(AppService)[verb]({ application, services }, options),
    }, { ...io, out: () => Promise.resolve() });
    if (code !== exitCode.ok) throw new CommandError(`${action}: ${services.join(", ")} did not ${verb}`);
  };
  return {
    async stop({ signal }) {
      const present = (await findApplication(api, application, signal))?.services ?? [];
      services = present.filter(({ name, stopped, replicas }) => names.includes(name) && stopped < replicas)
        .map(({ name }) => name);
      await call("stop");
    },
    finish: () => call("start"),
    undo: () => call("start").catch((error) => io.err(formatLines([`warning: ${reasonOf(error)}`]))),
  };
}
