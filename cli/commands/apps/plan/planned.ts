import { clone, create } from "@bufbuild/protobuf";
import {
  type DeployRequest,
  DeployRequestSchema,
  type Service,
  type TakeOver,
} from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Consent } from "../consent/review.ts";
import type { CopiedDirectory, Deployment } from "../deployment/deployment.ts";
import type { ManagedDirectoryPlan } from "../mounts/managed_directory_plan.ts";
import { type MountPlan, pendingPaths } from "../mounts/mod.ts";
import type { Paragraph } from "../deployment/question.ts";

/** A fully planned deployment. The user confirms this plan, and no later step changes it. */
export interface Planned extends Readonly<Deployment> {
  readonly consent: Consent;
  readonly mounts: MountPlan;
  readonly managedPlan: ManagedDirectoryPlan;
  /** The plan for migrating the project from Docker. Set only with `--from-docker`. */
  readonly migration?: Migration;
  /** This deployment's sections of the confirmation prompt. */
  readonly paragraphs: readonly Paragraph[];
  /** Fields that this deployment's plan adds to the `--json` output. */
  readonly json: Readonly<Record<string, unknown>>;
}

/** What a migration from Docker adds to the plan of a deployment. */
export interface Migration {
  /** The directories of Docker's volumes, from which the application's volumes are seeded. */
  readonly volumeDirectories: readonly CopiedDirectory[];
  /** The seeded volumes, each with a service that mounts it. */
  readonly volumes: readonly { volume: string; service: Service }[];
  /**
   * Tells the agent that the application is being migrated from Docker. Sent as `DeployRequest.take_over`.
   */
  readonly takeOver: TakeOver;
  /** If set, overrides `--pull`. */
  readonly pullPolicy?: string;
  /** The migration's part of the confirmation prompt. */
  readonly paragraph: Paragraph;
  /** The migration's fields in the result of `--json`. */
  readonly json: object;
  /**
   * After a successful migration from Docker, prints what the user still has to adjust now that the cluster
   * runs the project.
   */
  reportSuccess(): Promise<void>;
}

/** A planned deployment that is being carried out. */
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
export function attemptOf<P extends Planned>(planned: P): P & Attempt {
  const { project: { application }, mounts, migration, services, recreated, options, isDryRun } = planned;
  const request = create(DeployRequestSchema, {
    application,
    services,
    recreated,
    backup: options.backup,
    copies: options.copies,
    minCopies: options.minCopies,
    pullPolicy: migration?.pullPolicy ?? options.pull,
    keepsBuilds: options.build === false && !options.fromDocker,
    takeOver: migration?.takeOver,
    allowsSharedWrites: options.allowsSharedWrites,
    dryRun: isDryRun,
    pendingPaths: isDryRun ? pendingPaths(mounts, { isDryRun }) : [],
    pendingGrants: isDryRun ? mounts.grants.map(({ name }) => name) : [],
  });
  return { ...planned, request: clone(DeployRequestSchema, request) };
}
