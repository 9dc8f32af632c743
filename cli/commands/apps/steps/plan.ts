/**
 * The planning steps of `hypercore up`: decide what the deployment will do, and ask for the user's consent.
 * Planning changes nothing on any machine.
 */

import type { Note } from "../../../output/notes.ts";
import { grantConsent } from "../consent/mod.ts";
import { consentParagraph, reviewConsent } from "../consent/review.ts";
import type { Deployment } from "../deployment/deployment.ts";
import { textOf } from "../deployment/question.ts";
import { planCopyRecord } from "../mounts/copy_record.ts";
import { diskChangeParagraph } from "../mounts/disks.ts";
import type { ForeignPath } from "../mounts/directories_to_manage.ts";
import { checkProjectDirectory, hostMountsOf } from "../mounts/home.ts";
import { confirmReverts } from "../mounts/home_questions.ts";
import { rejectVolumesLeftInDocker } from "../mounts/left_in_docker.ts";
import { planMounts } from "../mounts/mod.ts";
import { pathsParagraph, shownPaths, unmanagedDirectoryParagraph } from "../mounts/plan_text.ts";
import { confirmUnmountedDisks, planReplacedMounts } from "../mounts/replaced.ts";
import type { Migration, Planned } from "../plan/planned.ts";
import { grantsParagraph } from "../consent/grants.ts";

/**
 * What planning needs to know from Docker. It is implemented in ../../migration/, once for a plain `up` and
 * once for `--from-docker`.
 */
export interface DockerPlanner<M extends Migration | undefined> {
  /** Returns the host paths that Docker's other projects and containers use. */
  pathsInUse(): Promise<ForeignPath[]>;
  /**
   * Handles the case that Docker has data of this project. Plans the migration of that data, or asks the user
   * whether to start the application without it.
   */
  planData(): Promise<M>;
  /** Whether {@linkcode planData} has told the user that the application starts without Docker's data. */
  hasWarnedOfData?(): boolean;
}

/**
 * Plans a deployment: completes the application, prints its notes, and returns the work needed besides the
 * rollout. Changes nothing on disk or in the cluster.
 */
export async function plan<M extends Migration | undefined>(
  deployment: Deployment,
  docker?: DockerPlanner<M>,
): Promise<Planned & { migration?: M }> {
  const { project, options, notes } = deployment;
  const { application } = project;
  const declaring = application.services.filter(({ template }) => options.backup && template.backup);
  const kept = declaring.map(({ name }): Note => ({
    kind: "warning",
    text: `${name} ignores --backup, because it sets x-hypercore.backup`,
    merging: {
      subject: name,
      sentence: (names) => `${names} ignore --backup, because they set x-hypercore.backup`,
    },
  }));
  const { mounts, managedPlan } = await planMounts({
    ...deployment,
    pathsInDocker: async () => await docker?.pathsInUse() ?? [],
  });
  await notes.print([...project.notes, ...kept]);
  const migration = await docker?.planData();
  if (!docker?.hasWarnedOfData?.()) await rejectVolumesLeftInDocker(application.services, deployment);
  if (options.build === false) project.builds = [];
  checkProjectDirectory(deployment);
  const replaced = await planReplacedMounts(deployment);
  await confirmUnmountedDisks(mounts.rows, deployment);
  const consent = await reviewConsent(project, {
    ...deployment,
    hostMounts: hostMountsOf(mounts, deployment),
  });
  const paths = shownPaths(mounts, { ...deployment, reaches: consent.reaches });
  await confirmReverts(deployment);
  const copying = planCopyRecord(mounts.unseeded, deployment);
  const reaches = consentParagraph(consent, { hasPathRows: true });
  const showsAccesses = reaches.needsConsent || options.verbose || options.dryRun;
  const paragraphs = [
    showsAccesses ? reaches : undefined,
    grantsParagraph(mounts, deployment),
    copying,
    pathsParagraph(paths, project),
    await unmanagedDirectoryParagraph(mounts, deployment),
    managedPlan.paragraph,
    mounts.sharing,
    replaced.paragraph,
    migration?.paragraph,
    diskChangeParagraph([...managedPlan.folders, ...migration?.volumeDirectories ?? []], deployment),
  ].filter((each) => each !== undefined);
  const json = {
    ...consent.reaches.length > 0 && { reaches: consent.reaches },
    ...paths.length > 0 && { paths },
    ...migration?.json,
  };
  const recreated = [...new Set([...deployment.recreated ?? [], ...replaced.services])];
  return { ...deployment, recreated, consent, mounts, managedPlan, migration, paragraphs, json };
}

/**
 * Prints the plans. If any plan needs consent, asks one question for all of them, and throws `CommandError`
 * if the user declines.
 */
export async function ask(plans: readonly Planned[], deployment: Deployment): Promise<void> {
  const { options, isDryRun, io } = deployment;
  const paragraphs = plans.flatMap(({ project, paragraphs }) => [
    ...plans.length > 1 ? [{ text: `${project.application.name}:\n`, needsConsent: false }] : [],
    ...paragraphs,
  ]);
  const consents = plans.map(({ consent }) => consent);
  const hasAsked = !isDryRun && await grantConsent(consents, { ...deployment, paragraphs });
  if (!hasAsked && !options.json) await io.out(textOf(paragraphs));
}
