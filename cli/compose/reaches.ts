import { isUtf8 } from "node:buffer";
import { basename, dirname, join, resolve } from "node:path";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";
import type { FileAccess } from "./contents.ts";
import { MAX_FILE_BYTES } from "./limits.ts";
import { fileProblem, isLink, statOf } from "./local_files.ts";
import { openPath, type ResolvedPath, resolvePath } from "./project_path.ts";
import type { CoveredFolder, Reach } from "./types.ts";

/** Matches the paths by which a shell passes a pipe. */
const STREAM = /^\/(dev\/stdin|(dev|proc\/self)\/fd\/\d+)$/;
/** Matches the folders of those paths. */
const STREAM_FOLDER = /^\/(dev|proc\/self)\/fd$/;
/** Mode bit of folders in which all users keep files, such as /tmp. */
const STICKY = 0o1000;

/** A file that was read for an application. It has `access` if services see its owner. */
export interface ReadFile {
  data: Uint8Array;
  stat: Deno.FileInfo;
  access?: FileAccess;
}

/** Collects what the Compose files reach outside the project or the application, without duplicates. */
export class Reaches {
  readonly #reaches = new Map<string, Reach>();
  readonly #given: string;
  readonly #isProject: boolean;
  /** Real path of the project's folder. */
  readonly folder: string;
  /** The files that were read, except mounted ones, by their absolute paths. */
  readonly readFiles = new Map<string, ReadFile>();
  /** The files and folders whose content decides what is deployed, by their absolute paths. Each is resolved only once. */
  readonly sourcePaths = new Map<string, ResolvedPath>();
  readonly covered: readonly CoveredFolder[];

  /** `folder` is the absolute path of the project, `home` that of the user's home directory. */
  constructor(folder: string, { home, covered }: { home?: string; covered: readonly CoveredFolder[] }) {
    this.covered = covered;
    this.#given = folder;
    const resolved = STREAM_FOLDER.test(folder) ? undefined : this.source(folder);
    this.folder = resolved?.realPath ?? folder;
    // A link on the way decides which files count as the project's, so consent must know of it.
    if (resolved?.links.length === 0) this.sourcePaths.delete(folder);
    // A Compose file that was downloaded to such a folder does not own the files around it.
    const isShared = /^\/($|(dev|proc)(\/|$))/.test(this.folder) ||
      ((statOf(this.folder)?.mode ?? 0) & STICKY) !== 0 ||
      (home !== undefined && isWithin(realPath(resolve(home)), this.folder));
    this.#isProject = !isShared;
  }

  /** Reports whether an absolute path leads into the project's folder. A home directory or /tmp is no project. */
  isInProject(path: string): boolean {
    try {
      return this.#isProject && isWithin(resolvePath(path).realPath, this.folder);
    } catch {
      return false; // a loop of links, or a path into /proc
    }
  }

  /** Adds a reach. `user` is the key of the Compose file, or the file, that causes it. */
  add(kind: Reach["kind"], name: string, user: string): void {
    const key = `${kind} ${name}`;
    const reach = this.#reaches.get(key) ?? { kind, name, usedBy: [] };
    if (!reach.usedBy.includes(user)) reach.usedBy.push(user);
    this.#reaches.set(key, reach);
  }

  /**
   * Resolves the absolute path of a file or folder whose content, or absence, decides what is deployed. Throws {@linkcode UsageError}
   * like {@linkcode resolvePath}.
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

  /** Like {@linkcode source}, and adds a reach if the path leads outside the project, also by symbolic links. Returns the path. */
  file(path: string, user: string): string {
    if (path === "/dev/stdin") this.#addStream(path);
    const { realPath } = this.source(path);
    if (!this.#isProject || !isWithin(realPath, this.folder)) this.add("file", realPath, user);
    return path;
  }

  /** Like {@linkcode file}, for a path that the user has chosen. It is added only if the project may have made it a link. */
  chosenFile(path: string, user: string): void {
    if (STREAM.test(path)) return this.#addStream(path);
    const { links } = this.source(path);
    const isLinked = links.length > 0 && isLink(path);
    if (isLinked || (this.#isProject && isWithin(path, this.#given))) this.file(path, user);
  }

  /** Reads a file that {@linkcode file} or {@linkcode chosenFile} has checked, at most once. Throws an Error with the reason. */
  read(path: string, maxBytes: number): ReadFile {
    if (!this.readFiles.has(path)) {
      using file = openPath(this.sourcePaths.get(path)!);
      this.readFiles.set(path, { data: file.read(maxBytes), stat: file.stat });
    }
    return this.readFiles.get(path)!;
  }

  /** Like {@linkcode read}, for a Compose file or variable file. Throws {@linkcode UsageError} with the path `shown`. */
  readText(path: string, shown: string): string {
    try {
      const { data } = this.read(path, MAX_FILE_BYTES);
      if (!isUtf8(data)) throw new Error("it is not UTF-8 text");
      return new TextDecoder().decode(data);
    } catch (cause) {
      throw new UsageError(`Cannot read "${printable(shown)}": ${fileProblem(cause)}`, { cause });
    }
  }

  #addStream(path: string): void {
    this.sourcePaths.set(path, { path, realPath: path, links: [], isStream: true });
  }

  get all(): Reach[] {
    return [...this.#reaches.values()];
  }
}

function isWithin(path: string, folder: string): boolean {
  return `${path}/`.startsWith(`${folder}/`);
}

/** Resolves the symbolic links in an absolute path, as far as it exists. */
export function realPath(path: string): string {
  try {
    return Deno.realPathSync(path);
  } catch {
    return join(realPath(dirname(path)), basename(path)); // whoever opens the path reports the error
  }
}
