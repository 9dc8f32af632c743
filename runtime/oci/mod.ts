/** Converts an image configuration and a workload's request to an OCI runtime spec. */
export { HostSpecBuilder, type HostSpecBuilderOptions, type SpecInput } from "./builder.ts";
export { CONTAINER_CAPABILITIES } from "./capabilities.ts";
export { type CgroupInfo, type CgroupMode, readCgroupInfo } from "./cgroup.ts";
export { userNamespaceNeed } from "./confinement.ts";
export { type ImageProcess, parseImageConfig } from "./image_config.ts";
export type { HostFiles } from "./mounts.ts";
export { needsUserFiles, readUserFiles, snapshotLayers, type SnapshotMount } from "./rootfs.ts";
export type { Architecture } from "./seccomp.ts";
export { buildSpec, type SpecContext, type SpecRequest } from "./spec.ts";
export type { RuntimeSpec, SpecMount } from "./spec_types.ts";
export { inUserNamespace } from "./user_namespace.ts";
export { resolveUser, type UserFiles } from "./user.ts";
export { LayerFiles } from "./layer_files.ts";
export { findLayeredDirectory, type LayerAccess } from "./layered_fs.ts";
