import type { RootAccess } from "../../../../agent/node/root_access.ts";
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { InventoryVolume } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import type { ComposeConfig } from "../docker/network_barrier.ts";

/** A project that `down --to-docker` has read. Its `options` select the project name and the profiles that Docker gets. */
export interface SelectedProject
  extends Pick<Deployment, "project" | "known" | "options" | "action" | "api" | "io"> {
  root: RootAccess;
  /** Name and id of this node. */
  node: string;
  nodeId: string;
  /** Absent if the application is down. */
  state?: AppState;
  /** The volumes of its inventory that have data. */
  inventory: readonly InventoryVolume[];
  /** Absent if the machine has no Docker Compose that can read the project. */
  compose?: ProjectInDocker;
}

/** How Docker Compose runs a project. Services are given by their keys in the Compose files. */
export interface ProjectInDocker {
  /** With the services of all profiles. */
  config: ComposeConfig;
  /** The services that are to run. */
  started: string[];
  /** Whether commands of Compose must name the `started` services, because no choice of profiles selects exactly these. */
  namesServices: boolean;
  /** Whether Compose would choose another project name without `--project-name`. */
  needsName: boolean;
}

/** One project in a run of `down --to-docker`. */
export interface Leaving extends SelectedProject {
  /** The volumes whose data it takes. */
  volumes: readonly Volume[];
  /** Names of all applications that leave in this run, including its own. */
  together: readonly string[];
}
