import { RuntimeError } from "../lib/errors.ts";

/** Maximum length of a unix socket path on Linux, bytes (`sun_path` without its NUL). */
export const MAX_SOCKET_PATH_BYTES = 107;

/** Paths of a private containerd, which the agent runs for itself. */
export interface ContainerdPaths {
  /** Directory for data that survives a reboot: images, snapshots and metadata. */
  root: string;
  /** Directory for runtime state that a reboot invalidates: OCI bundles and the state of the shims. */
  state: string;
  /** gRPC socket; containerd also opens `<socket>.ttrpc` for its shims. */
  socket: string;
  /** Directory for programs that `ctr install` adds; containerd creates it at every start. */
  opt: string;
}

/**
 * Returns the configuration file of a private containerd. Uses format version 2, because containerd 1.6 and 1.7 read it and 2.x
 * migrates it. Disables Kubernetes' CRI and plugins that write outside the given paths (NRI).
 */
export function containerdConfig(paths: ContainerdPaths): string {
  const bytes = new TextEncoder().encode(`${paths.socket}.ttrpc`).length;
  if (bytes > MAX_SOCKET_PATH_BYTES) {
    throw new RuntimeError(
      "invalid",
      `Cannot use containerd socket "${paths.socket}": its path may have ` +
        `${MAX_SOCKET_PATH_BYTES - ".ttrpc".length} bytes and has ${
          bytes - ".ttrpc".length
        }; choose a shorter data dir`,
    );
  }
  return `version = 2
root = ${JSON.stringify(paths.root)}
state = ${JSON.stringify(paths.state)}
disabled_plugins = [${DISABLED_PLUGINS.map((name) => JSON.stringify(name)).join(", ")}]

[grpc]
  address = ${JSON.stringify(paths.socket)}

[plugins."io.containerd.internal.v1.opt"]
  path = ${JSON.stringify(paths.opt)}
`;
}

/** Plugins to disable. Some exist only in some versions of containerd, which ignores unknown names. */
const DISABLED_PLUGINS = [
  "io.containerd.grpc.v1.cri",
  "io.containerd.cri.v1.images",
  "io.containerd.cri.v1.runtime",
  "io.containerd.podsandbox.controller.v1.podsandbox",
  "io.containerd.grpc.v1.sandbox-controllers",
  "io.containerd.nri.v1.nri",
  "io.containerd.snapshotter.v1.devmapper",
];
