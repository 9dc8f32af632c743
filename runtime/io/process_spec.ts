import { Buffer } from "node:buffer";
import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import type { ContainerdClient } from "../containerd/client.ts";
import { INHERITED_PREFIX } from "../contract/helper.ts";
import type { ExecOptions } from "../engine.ts";
import { cannot } from "../lib/errors.ts";
import type { LayerAccess } from "../oci/layered_fs.ts";
import { needsUserFiles, readUserFiles } from "../oci/rootfs.ts";
import { mergeEnv } from "../oci/spec.ts";
import { resolveUser, withGroups } from "../oci/user.ts";

/** Numeric ids of a container's user. */
export interface ContainerUser {
  uid: number;
  gid: number;
  /** Supplementary groups. */
  groups: readonly number[];
}

/** The process section of an OCI runtime spec. Undeclared fields are passed through unchanged. */
export interface ProcessSpec {
  terminal?: boolean;
  consoleSize?: { width: number; height: number };
  user?: { uid: number; gid: number; additionalGids?: number[] };
  args?: string[];
  env?: string[];
  cwd?: string;
  [field: string]: unknown;
}

/** Maximum size of an exec's arguments and environment, in bytes. The kernel's limit is 2 MiB. */
export const MAX_EXEC_BYTES = 1 << 20;

/**
 * Returns the spec of an exec process: a copy of `base`, the spec of the container's init process, with the arguments, terminal,
 * working directory and additional environment variables of `options`. The process thus has the container's capabilities and
 * resource limits. It also has the container's user, unless `user` is given.
 */
export function execProcessSpec(base: ProcessSpec, options: ExecOptions, user?: ContainerUser): ProcessSpec {
  checkExecOptions(options);
  const spec: ProcessSpec = { ...base, terminal: options.tty ?? false, args: [...options.args] };
  delete spec.consoleSize;
  if (options.tty && options.window) {
    spec.consoleSize = { width: options.window.columns, height: options.window.rows };
  }
  const terminal = options.tty ? ["TERM=xterm"] : [];
  const inherited = (base.env ?? []).map((entry) => options.isHelper ? INHERITED_PREFIX + entry : entry);
  spec.env = mergeEnv([...terminal, ...inherited], options.env ?? []);
  if (options.workingDirectory) spec.cwd = options.workingDirectory;
  if (user) spec.user = { uid: user.uid, gid: user.gid, additionalGids: [...user.groups] };
  return spec;
}

/** Throws `invalid` unless the arguments, variables and working directory are fit for a process. */
export function checkExecOptions(options: Pick<ExecOptions, "args" | "env" | "workingDirectory">): void {
  const refuse = (reason: string) => {
    throw cannot(`exec "${options.args[0] ?? ""}"`, "invalid", reason);
  };
  if (options.args.length === 0 || options.args[0] === "") refuse("no command given");
  if (options.workingDirectory && !options.workingDirectory.startsWith("/")) {
    refuse(`working directory "${options.workingDirectory}" is not absolute`);
  }
  let bytes = 0;
  for (const text of [...options.args, ...options.env ?? []]) {
    if (text.includes("\0")) refuse("an argument or variable has a NUL character");
    bytes += Buffer.byteLength(text) + 1;
  }
  if (bytes > MAX_EXEC_BYTES) refuse(`arguments and environment are over ${MAX_EXEC_BYTES} bytes`);
  for (const entry of options.env ?? []) {
    if (entry.indexOf("=") < 1) refuse(`"${entry.slice(0, 64)}" is not KEY=value`);
  }
}

/**
 * Resolves `user[:group]` to numeric ids with the container's current /etc/passwd and /etc/group. Throws RuntimeError: `invalid`
 * for an unknown name, `not-found` if the container does not exist.
 */
export async function resolveContainerUser(
  client: ContainerdClient,
  containerId: string,
  options: {
    user: string;
    layerFiles: LayerAccess;
    /**
     * Returns the mounts of the container's root file system, for runtimes in which these differ from the
     * snapshot's mounts.
     */
    rootOf?: (snapshot: Mount[]) => Mount[];
    /** Returns the groups that all processes of a container get. */
    groupsOf?: (container: Container) => readonly string[] | undefined;
    signal?: AbortSignal;
  },
): Promise<ContainerUser> {
  const { user, layerFiles, rootOf, signal } = options;
  const { container } = await client.containers.get({ id: containerId }, { signal });
  if (!container) throw cannot(`find user "${user}"`, "not-found", `no container "${containerId}"`);
  const { mounts } = await client.snapshots.mounts(
    { snapshotter: container.snapshotter, key: container.snapshotKey },
    { signal },
  );
  const groups = options.groupsOf?.(container) ?? [];
  const files = await readUserFiles(rootOf?.(mounts) ?? mounts, {
    isNeeded: [user, ...groups].some(needsUserFiles),
    layerFiles,
  });
  const { uid, gid, additionalGids } = withGroups(resolveUser(user, files), { groups, files });
  return { uid, gid, groups: additionalGids };
}
