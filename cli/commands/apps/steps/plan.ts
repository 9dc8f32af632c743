/**
 * Creates the `Deployment` for a project. Like the other steps before the confirmation prompt, this makes no
 * change of its own on any machine.
 */

import { outdatedProblem } from "../../../../agent/scheduling/apps/origins/mount_rules.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import type { Note } from "../../../output/notes.ts";
import { offerBackup } from "../plan/backup_offer.ts";
import { grantConsent } from "../consent/mod.ts";
import { consentParagraph, reviewConsent } from "../consent/review.ts";
import { statePath } from "../consent/state.ts";
import { planCopyRecord } from "../mounts/copy_record.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { DockerEngine } from "../../migration/docker/engine.ts";
import { checkMove, describeMove, planMove } from "../../migration/from_docker/mod.ts";
import { pathsInDocker } from "../../migration/coexistence/other_projects.ts";
import { type MovePlan, volumeFolders } from "../../migration/from_docker/plan.ts";
import type { JointMove } from "../../migration/from_docker/survey.ts";
import type { CommandJournal } from "../journal/mod.ts";
import { chooseKind } from "../mounts/choice.ts";
import { diskChangeParagraph } from "../mounts/disks.ts";
import { pathsParagraph, shownPaths, uncoveredFolderParagraph } from "../mounts/plan_text.ts";
import { checkProjectFolder, hostMountsOf, planHome } from "../mounts/home.ts";
import { confirmReverts } from "../mounts/home_questions.ts";
import { knownFolders } from "../mounts/known_folders.ts";
import { planMounts } from "../mounts/mod.ts";
import { confirmUnmountedDisks, planReplacedMounts } from "../mounts/replaced.ts";
import type { Planned } from "../plan/planned.ts";
import { NotePrinter } from "../deployment/notes.ts";
import { textOf } from "../deployment/question.ts";

export async function deploymentOf(
  project: ComposeApplication,
  command: Pick<Deployment, "services" | "recreated" | "options" | "api" | "io"> & {
    journal: CommandJournal;
  },
): Promise<Deployment> {
  const { options, journal, api, io } = command;
  const { name } = project.application;
  const isDryRun = options.dryRun === true;
  const memoryFile = isDryRun ? undefined : statePath(project, { kind: "notes", io });
  const action = `Cannot deploy "${name}"`;
  if (options.fromDocker) checkMove({ ...command, project });
  if (!isDryRun) await journal.awaitEarlier(name);
  const known = await knownFolders(project, { api, action });
  const notes = new NotePrinter({ io, isVerbose: options.verbose, memoryFile, isOnlyNode: known.isOnlyNode });
  const kind = chooseKind({ ...command, project, known, action });
  project.application.wantsCopies = kind.options.inPlace === false;
  project.application.home = planHome({ ...command, ...kind, project, known, action });
  project.application.trustsTokens = options.trustTokens;
  const outdated = outdatedProblem(known.folders);
  if (outdated !== undefined) throw new CommandError(`${action}: ${outdated}`);
  const deployment = { ...command, ...kind, project, known, isDryRun, action, notes };
  return {
    ...deployment,
    options: { ...kind.options, backup: options.backup ?? await offerBackup(deployment) },
  };
}

/**
 * Plans a deployment: completes the application, prints its notes, and returns the work needed besides the
 * rollout. Changes nothing on disk or in the cluster.
 */
export async function plan(deployment: Deployment, joint?: JointMove): Promise<Planned> {
  const { project, options, notes } = deployment;
  const { application } = project;
  const declaring = application.services.filter(({ template }) => options.backup && template!.backup);
  const kept = declaring.map(({ name }): Note => ({
    kind: "warning",
    text: `${name} ignores --backup, because it sets x-hypercore.backup`,
    merging: {
      subject: name,
      sentence: (names) => `${names} ignore --backup, because they set x-hypercore.backup`,
    },
  }));
  const { mounts, cover } = await planMounts({
    ...deployment,
    pathsInDocker: () => pathsInDocker(deployment, joint),
  });
  await notes.print([...project.notes, ...kept]);
  const move = await planDocker(deployment, joint);
  if (options.build === false) project.builds = [];
  checkProjectFolder(deployment);
  const replaced = await planReplacedMounts(deployment);
  await confirmUnmountedDisks(mounts.rows, deployment);
  const consent = await reviewConsent(project, {
    ...deployment,
    hostMounts: hostMountsOf(mounts, deployment),
  });
  const paths = shownPaths(mounts, { ...deployment, reaches: consent.reaches });
  await confirmReverts(deployment);
  const copying = planCopyRecord(mounts.unfilled, deployment);
  const moving = move && describeMove(move);
  const reaches = consentParagraph(consent, { hasPathRows: true });
  const showsReaches = reaches.needsConsent || options.verbose || options.dryRun;
  const paragraphs = [
    showsReaches ? reaches : undefined,
    copying,
    pathsParagraph(paths, project),
    await uncoveredFolderParagraph(mounts, deployment),
    cover.paragraph,
    mounts.sharing,
    replaced.paragraph,
    moving?.paragraph,
    diskChangeParagraph([...cover.folders, ...move ? volumeFolders(move) : []], deployment),
  ].filter((each) => each !== undefined);
  const json = {
    ...consent.reaches.length > 0 && { reaches: consent.reaches },
    ...paths.length > 0 && { paths },
    ...moving?.json,
  };
  const recreated = [...new Set([...deployment.recreated ?? [], ...replaced.services])];
  return { ...deployment, recreated, consent, mounts, cover, move, paragraphs, json };
}

/**
 * Plans the migration for `--from-docker`. If neither that flag nor `--no-from-docker` is given, asks before
 * the application starts without data that it has in Docker.
 */
async function planDocker(deployment: Deployment, joint?: JointMove): Promise<MovePlan | undefined> {
  const { options: { fromDocker }, io } = deployment;
  if (joint) return await planMove(deployment, joint);
  const engine = fromDocker === undefined ? DockerEngine.find(io) : undefined;
  if (engine !== undefined) {
    await (await import("../../migration/coexistence/notice.ts")).noticeDockerData(deployment, engine);
  }
  return undefined;
}

/** Shows the confirmation prompt if any plan needs consent. Otherwise only prints the plans. */
export async function confirm(plans: readonly Planned[], deployment: Deployment): Promise<void> {
  const { options, isDryRun, io } = deployment;
  const paragraphs = plans.flatMap(({ project, paragraphs }) => [
    ...plans.length > 1 ? [{ text: `${project.application.name}:\n`, needsConsent: false }] : [],
    ...paragraphs,
  ]);
  const consents = plans.map(({ consent }) => consent);
  const hasAsked = !isDryRun && await grantConsent(consents, { ...deployment, paragraphs });
  if (!hasAsked && !options.json) await io.out(textOf(paragraphs));
}
