/**
 * The preparation step of `hypercore up`: builds the images, creates the host paths, and copies the initial
 * files into the volumes.
 */

import { type Interrupt, untilInterrupted } from "../../../interrupt.ts";
import { Copier, planTransfers, requireSpace } from "../data/copier.ts";
import { beginCopy, hasCopies } from "../mounts/copy_record.ts";
import { blockWrites, consentToManage, stopUsers } from "../data/managed_directories.ts";
import { pendingPaths } from "../mounts/mod.ts";
import type { Attempt } from "../plan/planned.ts";
import { buildsOf } from "../project/read_project.ts";
import { RequiredSpace } from "../data/required_space.ts";
import { seedPaths } from "../mounts/seeded.ts";
import { sendImage } from "../mounts/sent_image.ts";
import { rememberUserHome } from "../consent/user_home.ts";
import { recordProjectDirectory } from "../mounts/home.ts";
import { allowPaths, createPaths, recordDeclaredPaths } from "../mounts/bind_mounts.ts";
import { recordDisks } from "../mounts/replaced.ts";
import { offerHttps } from "../plan/https_offer.ts";
import type { Execution } from "./execution.ts";
import { giveGrants } from "../consent/grants.ts";

type Checked = Awaited<ReturnType<typeof checkAndBuild>>[number];

/**
 * Callbacks with which a migration from Docker adds its own steps while data is copied into the cluster's
 * volumes.
 */
interface CopyHooks {
  /**
   * Runs once the volumes that will receive the copied data are locked, before the deployment changes
   * anything else.
   */
  afterLocking(): Promise<void>;
  /** Runs before the data is first copied into the volumes, while it is still in use. */
  beforeCopying(interrupt: Interrupt): Promise<void>;
  /**
   * Runs before the last changes are copied into the volumes. Must stop everything outside the cluster that
   * writes to the source data. The downtime starts here.
   */
  beforeFinalPass(interrupt: Interrupt): Promise<void>;
}

/**
 * Does the client's part of a deployment before the rollouts start: grants host paths and permissions, checks
 * the applications, and copies project files into volumes. Throws `CommandError`.
 */
export async function prepareImagesAndData(
  { attempts, copyLocks, writeBlocks }: Pick<Execution, "attempts" | "copyLocks" | "writeBlocks">,
  hooks?: CopyHooks,
): Promise<void> {
  for (const each of attempts) await offerHttps(each);
  await using allowed = new AsyncDisposableStack();
  for (const each of attempts) allowed.defer(await allowPaths(each.mounts.allowances, each));
  for (const each of attempts) allowed.defer(await giveGrants(each.mounts.grants, each));
  const checked = await checkAll(attempts);
  for (const each of attempts) await createPaths(each.mounts.missing, each);
  await seedVolumes(checked, { copyLocks, writeBlocks, hooks });
  // From here on, do not revoke the host paths and permissions that were just granted, even if the deployment
  // fails. Replicas that use them may keep running after a failed rollout.
  allowed.move();
  for (const each of attempts) await recordProjectDirectory(each);
  for (const each of attempts) await rememberUserHome(each);
  for (const each of attempts) await recordDeclaredPaths(each.mounts.rows, each);
  for (const each of attempts) await recordDisks(each.mounts.rows, each);
}

/**
 * Asks the agent to validate the applications, and builds their images. Returns the deployments whose data
 * must still be prepared.
 */
export async function checkAll(plans: readonly Attempt[]): Promise<Checked[]> {
  const [{ api, io }] = plans;
  const requiredSpace = new RequiredSpace(api);
  const all = [];
  using interrupt = untilInterrupted(io);
  for (const each of plans) all.push(...await checkAndBuild(each, { interrupt, requiredSpace }));
  return all;
}

/**
 * Copies host directories into volumes while they are in use, then stops the services that write to them, and
 * copies what has changed meanwhile. Adds the locks on the volumes to `copyLocks`, because the rollout still
 * needs them.
 */
async function seedVolumes(
  all: readonly Checked[],
  { copyLocks, writeBlocks, hooks }: Pick<Execution, "copyLocks" | "writeBlocks"> & { hooks?: CopyHooks },
): Promise<void> {
  if (all.length === 0) return;
  using interrupt = untilInterrupted(all[0].io);
  using held = new DisposableStack();
  const copiers = all.map((each) => held.use(new Copier({ ...each, interrupt })));
  for (const each of all) copyLocks.use(await beginCopy(each.request.application!, { ...each, interrupt }));
  await hooks?.afterLocking();
  for (const each of all) await consentToManage(each);
  await hooks?.beforeCopying(interrupt);
  for (const [at, copier] of copiers.entries()) await copier.begin(all[at].transfers);
  for (const copier of copiers) await copier.catchUp();
  await hooks?.beforeFinalPass(interrupt);
  for (const each of all) await stopUsers(each, interrupt);
  for (const each of all) await blockWrites(each, { requests: writeBlocks, interrupt });
  for (const copier of copiers) await copier.finish();
  for (const each of all) await seedPaths(each.mounts.unseeded, { ...each, interrupt });
}

/**
 * Validates one deployment and builds its images. Returns the details that the later steps need, or an empty
 * list if it has no data to prepare.
 */
async function checkAndBuild(
  deployment: Attempt,
  { interrupt, requiredSpace }: { interrupt: Interrupt; requiredSpace: RequiredSpace },
) {
  const { project, request, mounts, managedPlan, migration, services, isDryRun, notes } = deployment;
  const builds = buildsOf(services, project);
  if (isDryRun) {
    await notes.print(
      builds.map(({ image }) => ({ kind: "detail", text: `the image ${image} will be built here` })),
    );
  }
  const directories = [...managedPlan.folders, ...migration?.volumeDirectories ?? []];
  const changesData = mounts.images.length + builds.length > 0 || migration !== undefined ||
    mounts.missing.length + mounts.allowances.length + mounts.grants.length > 0 ||
    hasCopies(project.application);
  if (directories.length === 0 && (isDryRun || !changesData)) return [];
  const { build, validate } = await import("../images/prepare.ts");
  const preparation = {
    ...deployment,
    ...request,
    application: request.application!,
    pendingPaths: pendingPaths(mounts, { isDryRun }),
    interrupt,
  };
  const { volumeNodes, isUnchanged } = await validate(preparation);
  const transfers = await planTransfers(directories, { ...deployment, volumeNodes });
  await requireSpace(transfers, { ...deployment, requiredSpace, interrupt });
  if (isDryRun) return [];
  if (builds.length > 0) await build(builds, preparation);
  for (const image of mounts.images) await sendImage(image, { ...preparation, isDeployed: isUnchanged });
  if (managedPlan.stoppedServices.length > 0) await validate(preparation, { onlyConverts: true });
  return [{ ...preparation, volumeNodes, transfers }];
}
