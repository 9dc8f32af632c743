import { basename, dirname, join, resolve } from "node:path";
import { decodeText } from "../../runtime/lib/text_files/decode.ts";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";
import type { FileAccess } from "../../agent/apps/stored_copies/path_contents.ts";
import { MAX_FILE_BYTES } from "./limits.ts";
import { fileProblem, statOf } from "./local_files.ts";
import { isLink, openPath, type ResolvedPath, resolvePath } from "../../runtime/trees/resolved_paths.ts";
import type { ExternalAccess, ManagedDirectorySpec } from "./types.ts";

/** Matches the paths through which a shell passes a pipe, such as /dev/stdin and /dev/fd/63. */
const STREAM = /^\/(dev\/stdin|(dev|proc\/self)\/fd\/\d+)$/;
/** Matches the directories that list open file descriptors: /dev/fd and /proc/self/fd. */
const STREAM_DIRECTORY = /^\/(dev|proc\/self)\/fd$/;
/** The sticky bit, which marks directories that all users share, such as /tmp. */
const STICKY = 0o1000;

/**
 * A file that was read for an application. `access` is set if the file's owner and permissions are visible to
 * services.
 */
export interface ReadFile {
  data: Uint8Array;
  stat: Deno.FileInfo;
  access?: FileAccess;
}

/**
 * Collects everything that the Compose files access outside the project or application, so that the user can
 * be asked for consent. Each such access is an `ExternalAccess`.
 */
export class AccessCollector {
  readonly #reaches = new Map<string, ExternalAccess>();
  readonly #contents: Map<string, ReadFile>;
  readonly #given: string;
  readonly #isProject: boolean;
  /** Path of the project directory, with symbolic links resolved. */
  readonly folder: string;
  /** The files that were read, by absolute path. Excludes bind-mounted files. */
  readonly readFiles = new Map<string, ReadFile>();
  /**
   * The files and directories whose contents determine what is deployed, by absolute path. Each path is
   * resolved only once.
   */
  readonly sourcePaths = new Map<string, ResolvedPath>();
  readonly managed: readonly ManagedDirectorySpec[];

  /** `directory` is the absolute path of the project directory, and `home` is the user's home directory. */
  constructor(
    directory: string,
    { home, managed, contents }: {
      home?: string;
      managed: readonly ManagedDirectorySpec[];
      contents?: Map<string, ReadFile>;
    },
  ) {
    this.#contents = contents ?? new Map();
    this.managed = managed;
    this.#given = directory;
    const resolved = STREAM_DIRECTORY.test(directory) ? undefined : this.source(directory);
    this.folder = resolved?.realPath ?? directory;
    // Record the project directory's path as an input of the deployment only if it contains a symbolic link.
    // Such a link decides which files belong to the project, so the check of the user's consent must see it.
    if (resolved?.links.length === 0) this.sourcePaths.delete(directory);
    // If the Compose file is in a shared directory, such as /tmp or the home directory, the other files there
    // do not count as part of the project.
    const isShared = /^\/($|(dev|proc)(\/|$))/.test(this.folder) ||
      ((statOf(this.folder)?.mode ?? 0) & STICKY) !== 0 ||
      (home !== undefined && isWithin(realPath(resolve(home)), this.folder));
    this.#isProject = !isShared;
  }

  /**
   * Whether an absolute path resolves to somewhere inside the project directory. A home directory or /tmp
   * never counts as a project directory.
   */
  isInProject(path: string): boolean {
    try {
      return this.#isProject && isWithin(resolvePath(path).realPath, this.folder);
    } catch {
      return false; // the path cannot be resolved, because it has a loop of symbolic links or leads into /proc
    }
  }

  /**
   * Records that the Compose project accesses something external, for which the user's consent is needed.
   * `user` is the Compose key or the file that causes the access.
   */
  add(kind: ExternalAccess["kind"], name: string, user: string): void {
    const key = `${kind} ${name}`;
    const reach = this.#reaches.get(key) ?? { kind, name, usedBy: [] };
    if (!reach.usedBy.includes(user)) reach.usedBy.push(user);
    this.#reaches.set(key, reach);
  }

  /**
   * Resolves and records the absolute path of a file or directory whose content, or absence, determines what
   * is deployed. Throws {@linkcode UsageError} if {@linkcode resolvePath} fails.
   */
  source(path: string): ResolvedPath {
    try {
      const resolved = this.sourcePaths.get(path) ?? resolvePath(path);
      this.sourcePaths.set(path, resolved);
      return resolved;
    } catch (cause) {
      throw new UsageError(`Cannot read "${printable(path)}": ${fileProblem(cause)}`, { cause });
    }
  }

  /**
   * Registers a file that the Compose project reads, and returns its path. Records it as an input of the
   * deployment, as {@linkcode source} does. Also requires the user's consent if the path leads outside the
   * project, directly or through symbolic links.
   */
  file(path: string, user: string): string {
    if (path === "/dev/stdin") this.#addStream(path);
    const { realPath } = this.source(path);
    if (!this.#isProject || !isWithin(realPath, this.folder)) this.add("file", realPath, user);
    return path;
  }

  /**
   * Registers a file that the user has named explicitly, rather than the Compose project. Unlike with
   * {@linkcode file}, reading it needs consent only if the project could have redirected the path with a
   * symbolic link.
   */
  chosenFile(path: string, user: string): void {
    if (STREAM.test(path)) return this.#addStream(path);
    const { links } = this.source(path);
    const isLinked = links.length > 0 && isLink(path);
    if (isLinked || (this.#isProject && isWithin(path, this.#given))) this.file(path, user);
  }

  /**
   * Returns the content of a file that {@linkcode file} or {@linkcode chosenFile} has already checked. The
   * file is read only once, and then cached. Throws an Error with the reason.
   */
  read(path: string, maxBytes: number): ReadFile {
    if (!this.readFiles.has(path)) {
      const source = this.sourcePaths.get(path)!;
      using file = this.#contents.has(source.realPath) ? undefined : openPath(source);
      const content = file
        ? { data: file.read(maxBytes), stat: file.stat }
        : this.#contents.get(source.realPath)!;
      if (source.isStream || !content.stat.isFile) this.#contents.set(source.realPath, content);
      this.readFiles.set(path, content);
    }
    return this.readFiles.get(path)!;
  }

  /**
   * Reads a Compose file or variable file as text, through {@linkcode read}. Throws {@linkcode
   * UsageError}, whose message uses `shown` as the file's name.
   */
  readText(path: string, shown: string): string {
    try {
      return decodeText(this.read(path, MAX_FILE_BYTES).data);
    } catch (cause) {
      throw new UsageError(`Cannot read "${printable(shown)}": ${fileProblem(cause)}`, { cause });
    }
  }

  #addStream(path: string): void {
    this.sourcePaths.set(path, { path, realPath: path, links: [], isStream: true });
  }

  get all(): ExternalAccess[] {
    return [...this.#reaches.values()];
  }
}

function isWithin(path: string, directory: string): boolean {
  return `${path}/`.startsWith(`${directory}/`);
}

/** Resolves the symbolic links in an absolute path, as far as it exists. */
export function realPath(path: string): string {
  try {
    return Deno.realPathSync(path);
  } catch {
    return join(realPath(dirname(path)), basename(path)); // The path cannot be resolved, so resolve only its parent. Any error is reported later, when the path is opened.
  }
}
