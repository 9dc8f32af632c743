import { clone, create } from "@bufbuild/protobuf";
import { type DeployRequest, DeployRequestSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Consent } from "../consent/review.ts";
import type { Deployment } from "../deployment/deployment.ts";
import type { MovePlan } from "../../migration/from_docker/plan.ts";
import type { CoverPlan } from "../mounts/cover_plan.ts";
import { type MountPlan, pendingPaths } from "../mounts/mod.ts";
import type { Paragraph } from "../deployment/question.ts";

/** A deployment with all that it will do. The user agrees to this, and no later step changes it. */
export interface Planned extends Readonly<Deployment> {
  readonly consent: Consent;
  readonly mounts: MountPlan;
  readonly cover: CoverPlan;
  /** Set with `--from-docker`. */
  readonly move?: MovePlan;
  /** Its part of the question. */
  readonly paragraphs: readonly Paragraph[];
  /** Fields for the result of `--json`. */
  readonly json: Readonly<Record<string, unknown>>;
}

/** A plan that is being carried out. */
export interface Attempt extends Planned {
  /** The steps add what they produce, such as the digests of images. */
  readonly request: DeployRequest;
}

/** Returns a plan with its request, which shares no object with it. */
export function attemptOf(planned: Planned): Attempt {
  const { project: { application }, mounts, move, services, recreated, options, isDryRun } = planned;
  // Such a service would be refused before its image has come from Docker.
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
