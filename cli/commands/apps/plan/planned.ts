import { clone, create } from "@bufbuild/protobuf";
import { type DeployRequest, DeployRequestSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Consent } from "../consent/review.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { MovePlan } from "../../migration/from_docker/plan.ts";
import type { CoverPlan } from "../mounts/cover_plan.ts";
import { type MountPlan, pendingPaths } from "../mounts/mod.ts";
import type { Paragraph } from "../deployment/question.ts";

/** A fully planned deployment. The user confirms this plan, and no later step changes it. */
export interface Planned extends Readonly<Deployment> {
  readonly consent: Consent;
  readonly mounts: MountPlan;
  readonly cover: CoverPlan;
  /** The plan for migrating the project from Docker. Set only with `--from-docker`. */
  readonly move?: MovePlan;
  /** This deployment's sections of the confirmation prompt. */
  readonly paragraphs: readonly Paragraph[];
  /** Fields for the result of `--json`. */
  readonly json: Readonly<Record<string, unknown>>;
}

/** A plan that is being carried out. */
export interface Attempt extends Planned {
  /**
   * The request to send to the agent. The preparation steps add their results to it, such as image digests.
   */
  readonly request: DeployRequest;
}

/**
 * Returns the plan together with its `DeployRequest`. The request is a deep copy, so changing it leaves the
 * plan intact.
 */
export function attemptOf(planned: Planned): Attempt {
  const { project: { application }, mounts, move, services, recreated, options, isDryRun } = planned;
  // The agent would reject a service with `pull_policy: never` before its image has been imported from
  // Docker.
  const neverPulls = move?.images.some(({ services }) =>
    services.some(({ pullPolicy }) => pullPolicy === "never")
  );
  const request = create(DeployRequestSchema, {
    application,
    services,
    recreated,
    backup: options.backup,
    copies: options.copies,
    pullPolicy: neverPulls ? "missing" : options.pull,
    keepsBuilds: options.build === false && !options.fromDocker,
    takeOver: move?.takeOver,
    dryRun: isDryRun,
    pendingPaths: isDryRun ? pendingPaths(mounts, { isDryRun }) : [],
  });
  return { ...planned, request: clone(DeployRequestSchema, request) };
}
