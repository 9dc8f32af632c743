import type { Deployment, DeployTask } from "./deployment.ts";
import type { MovePlan } from "./docker/plan.ts";
import type { CoverPlan } from "./mounts/cover_plan.ts";
import type { MountPlan } from "./mounts/mod.ts";

/** A deployment with all that it must do besides the rollout. */
export interface Planned extends Deployment {
  readonly tasks: readonly DeployTask[];
  readonly mounts: MountPlan;
  readonly cover: CoverPlan;
  /** Set with `--from-docker`. */
  readonly move?: MovePlan;
}
