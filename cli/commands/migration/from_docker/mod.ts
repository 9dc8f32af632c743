/**
 * Migrates projects from Docker Compose into the cluster: `up --from-docker`. migrate.ts has the steps.
 * group_migration.ts finds the projects that must migrate together, and survey.ts plans each migration with the
 * rules in choices.ts. docker_move.ts does Docker's part, and undo.ts reverses that part. See
 * docs/explanations/applications.md.
 */

import { create } from "@bufbuild/protobuf";
import { belongsToNode } from "../../../../agent/spec/host/system_paths.ts";
import { TakeOverSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { GuardedMountSchema, VolumeOriginSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { bareHost, isLoopback } from "../../../../runtime/lib/hosts.ts";
import { apiUrl, sshDestination } from "../../../client/mod.ts";
import { isOnNode } from "../../../client/on_node.ts";
import { CommandError, exitCode, UsageError } from "../../../exit.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import { confirmDespiteYes } from "../../../output/confirmation.ts";
import type { Paragraph } from "../../apps/deployment/question.ts";
import { bindsOf } from "../../apps/mounts/binds.ts";
import { hostnamesOf, leftVolumeDirectories, portsOf, type VolumeCopy } from "./choices.ts";
import { pulledDigests } from "./images.ts";
import { commonLines, type MigrationPlan, planJson, planText, planWarnings } from "./plan.ts";
import { refuseIfPresent } from "./present.ts";
import { type GroupMigration, survey } from "./survey.ts";

/**
 * Throws {@linkcode UsageError} if the flags make a migration from Docker impossible. Call this before bind
 * mounts are replaced with volumes.
 */
export function checkMove(deployment: Pick<Deployment, "project" | "services" | "options" | "api">): void {
  const { project: { application }, services, api } = deployment;
  const action = actionOf(deployment);
  if (services.length > 0) {
    throw new UsageError(
      `${action}: --from-docker migrates a whole project, so do not name services; to migrate other projects too, use --with`,
    );
  }
  const bind = bindsOf(application.services).find(({ path, mount }) =>
    !belongsToNode(path) && mount.pinned !== false
  );
  if (bind === undefined || isLocalApi(deployment)) return;
  throw new UsageError(
    `${action}: it mounts ${
      printable(bind.path)
    } of this machine, and the agent at ${api.address} may run on another machine; ` +
      "make this machine a node, and run the command without --api and --context",
  );
}

/** Plans `deploy --from-docker`. Throws {@linkcode CommandError} if the migration is impossible. */
export async function planMove(deployment: Deployment, joint: GroupMigration): Promise<MigrationPlan> {
  const { project, io } = deployment;
  const action = actionOf(deployment);
  const kept = await refuseIfPresent({ ...deployment, action });
  const plan = await survey(deployment, { ...joint, kept }).catch(failureOf(deployment));
  if (plan.otherVersions.length > 0) {
    await confirmDespiteYes(formatLines(plan.otherVersions.map((text) => `! ${text}`)), {
      ...deployment,
      action,
      reason: "--yes does not confirm a change of image version",
      advice: 'first run the version that you want with "docker compose up -d", or confirm in a terminal',
    });
  }
  project.builds = project.builds.filter(({ image }) =>
    !plan.images.some(({ imageRef }) => imageRef === image)
  );
  reportCopies(plan.copies, deployment);
  const takeOver = create(TakeOverSchema, {
    hostnames: hostnamesOf(plan),
    imageDigests: pulledDigests(plan.images),
    ports: isLocalApi(deployment) ? [plan.project, ...joint.others].flatMap(portsOf) : [],
    isLocal: isOnNode(deployment),
    opensWith: joint.opensWith,
    leftVolumes: leftVolumeDirectories(plan, [...plan.copies, ...plan.kept]),
  });
  const move = { ...plan, takeOver };
  await io.err(planWarnings(move, deployment.known.sharedVolumes.map(({ dockerVolume }) => dockerVolume)));
  return move;
}

/** Returns a migration's part of the confirmation prompt and of the `--json` result. */
export function describeMove(plan: MigrationPlan): { paragraph: Paragraph; json: object } {
  const text = planText(plan);
  const general = commonLines(plan);
  return {
    paragraph: { text, general, needsConsent: [text, ...general].some((lines) => /^!/m.test(lines)) },
    json: { fromDocker: planJson(plan) },
  };
}

/**
 * Adds the Docker volumes that the migration copies to the application's `sources`, so that the agent records
 * where each new volume came from.
 */
function reportCopies(copies: readonly VolumeCopy[], { project, options }: Deployment): void {
  const sources = project.application.sources!;
  for (const { volume, source: { Name, Mountpoint }, service, target } of copies) {
    sources.copies.push(
      create(VolumeOriginSchema, {
        volume,
        kind: "docker",
        dockerVolume: Name,
        isShared: options.sharedVolumes?.includes(volume),
        path: Mountpoint,
      }),
    );
    if (target === undefined) continue;
    const mount = { type: "volume" as const, source: volume, target };
    sources.declared.push(create(GuardedMountSchema, { service: service.name, volume, mount }));
  }
}

/**
 * Returns an error handler that prefixes a {@linkcode CommandError} with "Cannot migrate … from Docker" and
 * rethrows it.
 */
export function failureOf(deployment: Pick<Deployment, "project">): (cause: unknown) => never {
  return (cause) => {
    if (!(cause instanceof CommandError)) throw cause;
    throw new CommandError(
      `${actionOf(deployment)}: ${printable(cause.message, Infinity)}`,
      exitCode.failed,
      { cause },
    );
  };
}

export function actionOf({ project: { application } }: Pick<Deployment, "project">): string {
  return `Cannot migrate "${application.name}" from Docker`;
}

/** Reports whether the command calls an agent at an address of this machine. */
export function isLocalApi({ options }: Pick<Deployment, "options">): boolean {
  if (sshDestination(options) !== undefined) return false;
  const host = bareHost(apiUrl(options));
  return isLoopback(host) || Deno.networkInterfaces().some(({ address }) => address === host);
}
