import type { RootAccess } from "../../../../agent/node/root_access.ts";
import type { AppState } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { InventoryVolume } from "../../../../proto/gen/hypercore/v1/inventory_pb.ts";
import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Deployment } from "../../apps/deployment/deployment.ts";
import type { ComposeConfig } from "../../apps/docker_engine/network_block.ts";

/** A project that `down --to-docker` has read. Its `options` select the project name and the profiles that Docker gets. */
export interface SelectedProject
  extends Pick<Deployment, "project" | "known" | "options" | "action" | "api" | "io"> {
  root: RootAccess;
  /** Name of this node. `nodeId` is its id. */
  node: string;
  nodeId: string;
  /** The application's state in the cluster. Absent if the application is not deployed. */
  state?: AppState;
  /** The volumes in the application's inventory, except for deleted ones. */
  inventory: readonly InventoryVolume[];
  /**
   * How Docker Compose will run the project. Absent if the machine has no Docker Compose that can read it.
   */
  compose?: ProjectInDocker;
}

/** How Docker Compose runs a project. Services are given by their keys in the Compose files. */
export interface ProjectInDocker {
  /** The output of `docker compose config`, including the services of all profiles. */
  config: ComposeConfig;
  /** Compose keys of the services to start in Docker. */
  started: string[];
  /**
   * Whether `docker compose` commands must name each service to start, because no set of profiles selects
   * exactly the services in `started`.
   */
  namesServices: boolean;
  /** Whether Compose would choose another project name without `--project-name`. */
  needsName: boolean;
}

/** One of the projects that a `down --to-docker` command migrates back to Docker. */
export interface ReturningProject extends SelectedProject {
  /** The cluster volumes whose data is migrated back with this project. */
  volumes: readonly Volume[];
  /** Names of all applications that this run migrates back to Docker, including this one. */
  together: readonly string[];
}
