/** The steps of a deployment that prepare its images and volumes. */

import { type Interrupt, untilInterrupted } from "../../../interrupt.ts";
import { Copier, planTransfers, requireRoom } from "../data/copier.ts";
import { beginCopy, hasCopies } from "../mounts/copy_record.ts";
import { isMoving, noteBarriers, stopDocker, takeImages } from "../../migration/from_docker/docker_move.ts";
import { volumeFolders } from "../../migration/from_docker/plan.ts";
import { consentToCover, stopUsers } from "../data/covering.ts";
import { pendingPaths } from "../mounts/mod.ts";
import type { Attempt } from "../plan/planned.ts";
import { buildsOf } from "../project/read_project.ts";
import { Room } from "../data/room.ts";
import { fillPaths } from "../mounts/filled.ts";
import { sendImage } from "../mounts/sent_image.ts";

type Checked = Awaited<ReturnType<typeof checkAndBuild>>[number];

/**
 * Has the agent validate the applications, and builds the images. Returns the deployments that have data to
 * prepare.
 */
export async function checkAll(plans: readonly Attempt[]): Promise<Checked[]> {
  const [{ api, io }] = plans;
  const room = new Room(api);
  const all = [];
  using interrupt = untilInterrupted(io);
  for (const each of plans) all.push(...await checkAndBuild(each, { interrupt, room }));
  return all;
}

/**
 * Seeds the volumes: copies the data while it is in use, stops the writers, and copies the last changes. Adds
 * to `copyLocks` the locks that must be held during the rollout. Adds to `afterDowntime` the resources to
 * release after the rollout, before Docker is started again.
 */
export async function fillVolumes(
  all: readonly Checked[],
  { copyLocks, afterDowntime }: { copyLocks: DisposableStack; afterDowntime: AsyncDisposableStack },
): Promise<void> {
  if (all.length === 0) return;
  using interrupt = untilInterrupted(all[0].io);
  const moves = all.filter(isMoving);
  using held = new DisposableStack();
  const copiers = all.map((each) => held.use(new Copier({ ...each, interrupt })));
  for (const each of all) copyLocks.use(await beginCopy(each.request.application!, { ...each, interrupt }));
  await noteBarriers(moves);
  for (const each of all) await consentToCover(each);
  for (const each of moves) await takeImages(each, interrupt);
  for (const [at, copier] of copiers.entries()) await copier.begin(all[at].transfers);
  for (const copier of copiers) await copier.catchUp();
  await stopDocker(moves, { interrupt, afterDowntime });
  for (const each of all) await stopUsers(each, interrupt);
  for (const copier of copiers) await copier.finish();
  for (const each of all) await fillPaths(each.mounts.unfilled, { ...each, interrupt });
}

/**
 * Validates one deployment and builds its images. Returns the details that the later steps need, or an empty
 * list if it has no data to prepare.
 */
async function checkAndBuild(deployment: Attempt, { interrupt, room }: { interrupt: Interrupt; room: Room }) {
  const { project, request, mounts, cover, move, services, isDryRun, notes } = deployment;
  const builds = buildsOf(services, project);
  if (isDryRun) {
    await notes.print(
      builds.map(({ image }) => ({ kind: "detail", text: `the image ${image} will be built here` })),
    );
  }
  const folders = [...cover.folders, ...move ? volumeFolders(move) : []];
  const changesData = mounts.images.length + builds.length > 0 || move !== undefined ||
    mounts.missing.length + mounts.allowances.length > 0 || hasCopies(project.application);
  if (folders.length === 0 && (isDryRun || !changesData)) return [];
  const { build, validate } = await import("../images/prepare.ts");
  const preparation = {
    ...deployment,
    ...request,
    application: request.application!,
    pendingPaths: pendingPaths(mounts, { isDryRun }),
    interrupt,
  };
  const volumeNodes = await validate(preparation);
  const transfers = await planTransfers(folders, { ...deployment, volumeNodes });
  await requireRoom(transfers, { ...deployment, room, interrupt });
  if (isDryRun) return [];
  if (builds.length > 0) await build(builds, preparation);
  for (const image of mounts.images) await sendImage(image, preparation);
  if (cover.stoppedServices.length > 0) await validate(preparation, { onlyConverts: true });
  return [{ ...preparation, volumeNodes, transfers }];
}
