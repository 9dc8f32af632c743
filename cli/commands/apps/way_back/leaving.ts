import type { RootAccess } from "../../../../agent/node/root_access.ts";
import type { Volume } from "../../../../proto/gen/hypercore/v1/volume_pb.ts";
import type { Deployment } from "../deployment.ts";

/** One run of `down --to-docker`. */
export interface Leaving extends Pick<Deployment, "project" | "known" | "options" | "action" | "api" | "io"> {
  root: RootAccess;
  /** Name and id of this node. */
  node: string;
  nodeId: string;
  /** Those that the project mounts. */
  volumes: readonly Volume[];
}
