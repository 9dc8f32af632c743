/**
 * Copies files from and to containers ({@linkcode ContainerFiles}). `runtime/trees/` opens the paths safely,
 * although a container can change them.
 */

import { posix } from "node:path";
import type { FileAccess, FilePart, FileUpload } from "../../contract/file_access.ts";
import { isWithin } from "../../lib/paths.ts";
import { type EngineContext, findContainer, findTask, isAlive } from "../context.ts";
import { decodeJson, decodeRecord, type EngineRecord } from "../record.ts";
import { findSnapshot } from "../snapshot.ts";
import { originalSpec } from "../task_namespace.ts";
import { NO_TIMEOUT } from "../../containerd/client.ts";
import { isNotFound } from "../../containerd/errors.ts";
import type { ProcessSpec } from "../../io/process_spec.ts";
import { TAR_RECORD_SIZE } from "../../lib/chunks.ts";
import { AbortScope } from "../../lib/async.ts";
import { cannot, reasonOf, RuntimeError } from "../../lib/errors.ts";
import { isDirectoryMount, mountsOf } from "../../volumes/container_mounts.ts";
import { openStoppedRoot } from "./stopped_root.ts";
import type { ContainerRoot } from "./container_root.ts";
import { PathError } from "../../trees/foreign_trees.ts";
import { guestRoot } from "./guest_root.ts";
import { requireResponse } from "../../trees/held_paths.ts";
import { openHostRoot } from "./host_root.ts";
import { checkFilePath, getFile, putFile } from "./single_file.ts";
import { applicationByLabels } from "../../volumes/application_label.ts";
import { imageUsage } from "../../volumes/file_tools.ts";
import { findSilentShare } from "../../volumes/shares.ts";

/** Maximum length of a path, as in the kernel. */
const MAX_PATH_LENGTH = 4095;
/** Options of tar that exclude the kernel's file systems from an archive of a container's root directory. */
const KERNEL_FILES = ["proc", "sys", "dev"].map((name) => `--exclude=./${name}/*`);

type Context = Pick<
  EngineContext,
  "client" | "folders" | "io" | "vms" | "snapshotter" | "ownDisks" | "mounts"
>;

interface Root extends ContainerRoot {
  /** Whether the container can write to a host directory. */
  writesToNode: boolean;
  /** Whether the container is running and has a writable volume in a disk image. */
  runsOnImage?: boolean;
  /** The user of the container's process, as `UID:GID`. */
  owner: string;
}

/**
 * Copies files from and to containers, with GNU tar on the host (`host_root.ts`, `stopped_root.ts`) or in the
 * container's virtual machine (`guest_root.ts`).
 */
export class ContainerFiles implements FileAccess {
  readonly #context: Context;

  constructor(context: Context) {
    this.#context = context;
  }

  async typeOf(id: string, path: string): Promise<"directory" | "file" | undefined> {
    using root = await this.#enter(id, path);
    try {
      const { isDirectory, isFile } = await root.stat(path);
      // Reject a special file as the destination of a copy, because the copy would replace a device such as
      // /dev/null with a regular file.
      if (!isDirectory && !isFile) throw new RuntimeError("precondition", "it is not a regular file");
      return isDirectory ? "directory" : "file";
    } catch (error) {
      if (error instanceof PathError && error.code === "not-found") return undefined;
      throw failure("write to", id, { path, error });
    }
  }

  async *read(
    id: string,
    path: string,
    { signal }: { signal?: AbortSignal } = {},
  ): AsyncGenerator<Uint8Array<ArrayBuffer>> {
    using root = await this.#enter(id, path, { mayHaveEnded: true });
    // Abort the read when the container exits. Otherwise the reading process would keep the volume's disk
    // image from being unmounted cleanly, and the volume would later look as if its node had crashed.
    using running = root.runsOnImage ? this.#whileRunning(id, signal) : undefined;
    const { parent, name } = splitPath(path);
    // A slash at the end of a path follows a symbolic link to a directory.
    const isFollowed = name !== "." && path.endsWith("/");
    try {
      const selected = isFollowed
        ? [`--transform=s,^\\.,${name.replace(/[\\&,]/g, "\\$&")},S`, "--add-file=."]
        : [`--add-file=${name}`];
      const excluded = parent === "/" && name === "." ? ["--anchored", ...KERNEL_FILES] : [];
      const args = [
        "--create",
        "--file=-",
        "--sparse",
        "--numeric-owner",
        ...excluded,
        ...selected,
      ];
      yield* root.pack(isFollowed ? path : parent, {
        args,
        name: isFollowed ? "." : name,
        signal: running?.signal ?? signal,
      });
    } catch (error) {
      throw failure("read", id, { path, error, signal });
    }
  }

  async write(
    id: string,
    path: string,
    { archive, signal }: { archive: AsyncIterable<Uint8Array>; signal?: AbortSignal },
  ): Promise<void> {
    using root = await this.#enter(id, path);
    using running = this.#whileRunning(id, signal);
    try {
      const args = ["--extract", "--file=-", TAR_RECORD_SIZE, "--numeric-owner", "--same-owner"];
      // If the container can write to a host directory, make tar drop the setuid, setgid and sticky bits.
      // `--no-same-permissions` with the umask 0 does that, and keeps all other bits.
      args.push(root.writesToNode ? "--no-same-permissions" : "--same-permissions");
      // Existing directories keep their owner and mode, and links to directories are followed within the container.
      args.push("--no-overwrite-dir", "--keep-directory-symlink");
      await root.unpack(path, {
        args,
        archive,
        umask: root.writesToNode ? "0" : "022",
        dropsSetId: root.writesToNode,
        signal: running.signal,
      });
    } catch (error) {
      throw failure("write to", id, { path, error, signal });
    }
  }

  async *get(id: string, path: string, { signal }: { signal?: AbortSignal } = {}): AsyncGenerator<FilePart> {
    checkFilePath(path);
    using root = await this.#enter(id, path, { mayHaveEnded: true });
    try {
      yield* getFile(root, { path, signal });
    } catch (error) {
      throw failure("read", id, { path, error, signal });
    }
  }

  async put(id: string, path: string, upload: FileUpload): Promise<void> {
    checkFilePath(path);
    using root = await this.#enter(id, path);
    using running = this.#whileRunning(id, upload.signal);
    try {
      await putFile(root, { ...upload, path, owner: root.owner, signal: running.signal });
    } catch (error) {
      throw failure("write to", id, { path, error, signal: upload.signal });
    }
  }

  /**
   * Returns a signal that aborts with `signal`, or when the container exits. A process that writes files must
   * not outlive the container, because the OCI runtime can neither remove nor reuse a cgroup that still has a
   * process.
   */
  #whileRunning(id: string, signal: AbortSignal | undefined): Disposable & { signal: AbortSignal } {
    const ended = new AbortController();
    const watch = new AbortController();
    const scope = new AbortScope([signal, ended.signal]);
    const end = () => ended.abort(new RuntimeError("precondition", "the container has exited meanwhile"));
    this.#context.client.tasks.wait({ containerId: id }, { timeoutMs: NO_TIMEOUT, signal: watch.signal })
      .then(end, (error) => isNotFound(error) ? end() : ended.abort(error));
    return {
      signal: scope.signal,
      [Symbol.dispose]() {
        scope[Symbol.dispose]();
        watch.abort();
      },
    };
  }

  /** Checks a path and the state of the container, and opens the container's root directory. Throws RuntimeError. */
  async #enter(id: string, path: string, { mayHaveEnded = false } = {}): Promise<Root> {
    if (!path.startsWith("/") || path.length > MAX_PATH_LENGTH || path.includes("\0")) {
      throw cannot(`use "${path.slice(0, 256)}"`, "invalid", "it is not an absolute path");
    }
    const container = await findContainer(this.#context, id);
    const record = container && decodeRecord(container);
    if (record?.phase !== "ready") throw cannot(`copy files of container "${id}"`, "not-found", "not found");
    if (record.options.runtime.name !== "runc" && !record.vm) {
      const reason =
        `its runtime "${record.options.runtime.name}" gives no access to them; use exec with tar`;
      throw cannot(`copy files of container "${id}"`, "precondition", reason);
    }
    const task = await findTask(this.#context, id);
    const spec = originalSpec(decodeJson(container!.spec!) as Record<string, unknown>);
    const shares = record.options.mounts?.filter(({ type }) => type === "share") ?? [];
    if (task === undefined || !isAlive(task)) {
      if (shares.some(({ target }) => isWithin(posix.resolve(path), target))) {
        const reason =
          `"${path}" is on a network share, which is mounted only while the container runs; start it`;
        throw cannot(`copy files of container "${id}"`, "precondition", reason);
      }
      if (mayHaveEnded) {
        return await this.#enterEnded(id, {
          record,
          spec,
          application: applicationByLabels(container!.labels),
        });
      }
      throw cannot(`copy files to container "${id}"`, "precondition", "it is not running");
    }
    // Check first that the servers of the container's network shares respond, because tar would wait for
    // them without a word.
    const silent = shares.length > 0 ? await findSilentShare(task.pid) : undefined;
    if (silent !== undefined) {
      const reason = `the server of its share "${silent}" does not respond; try again once it does`;
      throw cannot(`copy files of container "${id}"`, "unavailable", reason);
    }
    const directories = this.#context.folders.of(spec);
    const writesToNode = directories.some(({ options }) => !options.includes("ro"));
    const images = await Promise.all(this.#context.mounts.writableVolumes(mountsOf(spec)).map(imageUsage));
    const root = record.vm ? guestRoot(id, this.#context) : await openHostRoot(id, task.pid);
    return { ...root, writesToNode, runsOnImage: images.some(Boolean), owner: ownerOf(spec) };
  }

  /** Opens the files of a stopped container. Throws `precondition`. */
  async #enterEnded(
    id: string,
    { record, spec, application }: {
      application?: string;
      record: EngineRecord;
      spec: Record<string, unknown>;
    },
  ): Promise<Root> {
    const { folders, ownDisks } = this.#context;
    try {
      for (const { source } of folders.of(spec)) await requireResponse(source);
      await folders.check(spec, application);
      const snapshot = await findSnapshot(this.#context, id);
      if (snapshot === undefined) throw new Error("its writable layer is missing");
      if (record.options.diskBytes !== undefined && await ownDisks.level(id) === undefined) {
        throw new Error("its disk is not mounted until it restarts");
      }
      const parts = {
        snapshot: ownDisks.rootOf(id, snapshot),
        mounts: mountsOf(spec).filter(isDirectoryMount).map((mount) => ({
          ...mount,
          ...folders.split(mount),
        })),
      };
      return { ...await openStoppedRoot(parts), writesToNode: false, owner: ownerOf(spec) };
    } catch (error) {
      throw cannot(`copy files of container "${id}"`, "precondition", reasonOf(error), { cause: error });
    }
  }
}

function ownerOf(spec: { process?: ProcessSpec }): string {
  const { uid = 0, gid = 0 } = spec.process?.user ?? {};
  return `${uid}:${gid}`;
}

/**
 * Splits a path into its parent directory and its last component, `name`. For the root and for a path that ends with "." or "..",
 * `name` is "." and `parent` is the directory itself.
 */
function splitPath(path: string): { parent: string; name: string } {
  const parts = path.split("/").filter((part) => part !== "");
  const name = parts.at(-1);
  if (name === undefined || name === "." || name === "..") {
    return { parent: `/${(name === "." ? parts.slice(0, -1) : parts).join("/")}`, name: "." };
  }
  return { parent: `/${parts.slice(0, -1).join("/")}`, name };
}

/** Converts an error to a RuntimeError whose message names the path and the workload. */
function failure(
  verb: string,
  id: string,
  { path, error, signal }: { path: string; error: unknown; signal?: AbortSignal },
): RuntimeError {
  const action = `${verb} "${path}" of workload "${id}"`;
  if (signal?.aborted) return cannot(action, "canceled", "canceled", { cause: error });
  const code = error instanceof RuntimeError ? error.code : "failed";
  const reason = error instanceof PathError ? error.reason : reasonOf(error);
  return cannot(action, code, reason, { cause: error });
}
