import { basename, dirname, join, resolve } from "node:path";
import { UsageError } from "../exit.ts";
import { printable } from "../output/mod.ts";
import type { FileAccess } from "./contents.ts";
import { MAX_FILE_BYTES } from "./limits.ts";
import { isLink, readText, statOf } from "./local_files.ts";
import type { CoveredFolder, Reach } from "./types.ts";

/** Matches the paths by which a shell passes a pipe. */
const STREAM = /^\/(dev\/stdin|(dev|proc\/self)\/fd\/\d+)$/;
/** Mode bit of folders in which all users keep files, such as /tmp. */
const STICKY = 0o1000;

/** A file that was read for an application. It has `access` if services see its owner. */
export interface ReadFile {
  data: Uint8Array;
  access?: FileAccess;
}

/** Collects what the Compose files reach outside the project or the application, without duplicates. */
export class Reaches {
  readonly #reaches = new Map<string, Reach>();
  readonly #given: string;
  readonly #isProject: boolean;
  /** Real path of the project's folder. */
  readonly folder: string;
  /** Real paths of all arguments of {@linkcode file} and {@linkcode mounted}, also of those in the project. */
  readonly realPaths = new Map<string, string>();
  /** The files that were read, except mounted ones, by their absolute paths. */
  readonly readFiles = new Map<string, ReadFile>();
  /** The files and folders whose content decides what is deployed. */
  readonly readPaths = new Set<string>();
  readonly covered: readonly CoveredFolder[];

  /** `folder` is the absolute path of the project, `home` that of the user's home directory. */
  constructor(folder: string, { home, covered }: { home?: string; covered: readonly CoveredFolder[] }) {
    this.covered = covered;
    this.#given = folder;
    this.folder = realPath(folder);
    // A Compose file that was downloaded to such a folder does not own the files around it.
    const isShared = /^\/($|(dev|proc)(\/|$))/.test(this.folder) ||
      ((statOf(folder)?.mode ?? 0) & STICKY) !== 0 ||
      (home !== undefined && isWithin(realPath(resolve(home)), this.folder));
    this.#isProject = !isShared;
  }

  /** Reports whether an absolute path leads into the project's folder. A home directory or /tmp is no project. */
  isInProject(path: string): boolean {
    return this.#isProject && isWithin(realPath(path), this.folder);
  }

  /** Adds a reach. `user` is the key of the Compose file, or the file, that causes it. */
  add(kind: Reach["kind"], name: string, user: string): void {
    const key = `${kind} ${name}`;
    const reach = this.#reaches.get(key) ?? { kind, name, usedBy: [] };
    if (!reach.usedBy.includes(user)) reach.usedBy.push(user);
    this.#reaches.set(key, reach);
  }

  /**
   * Adds a file or folder of this machine if its absolute `path` leads outside the project, also by symbolic links. Returns the path.
   * Throws {@linkcode UsageError} for the environment of a process.
   */
  file(path: string, user: string): string {
    this.readPaths.add(path);
    this.mounted(path, user);
    return path;
  }

  /** Like {@linkcode file}, for a path whose files only go to a service. */
  mounted(path: string, user: string): void {
    const real = realPath(path);
    this.realPaths.set(path, real);
    if (/^\/proc\/.+\/environ$/.test(real)) {
      throw new UsageError(
        `Cannot read "${printable(path)}": it may expose HYPERCORE_* variables, such as the API token`,
      );
    }
    // A link that cannot be resolved may still be opened, such as one to a pipe.
    if (isLink(real)) this.add("file", resolve(dirname(real), Deno.readLinkSync(real)), user);
    else if (!this.#isProject || !isWithin(real, this.folder)) this.add("file", real, user);
  }

  /** Like {@linkcode file}, for a path that the user has chosen. It is added only if the project may have made it a link. */
  chosenFile(path: string, user: string): void {
    if (STREAM.test(path)) return;
    this.readPaths.add(path);
    if (isLink(path) || (this.#isProject && isWithin(path, this.#given))) this.file(path, user);
  }

  /** Reads a Compose file or variable file, and adds it to {@linkcode readFiles}. Throws {@linkcode UsageError} with the path `shown`. */
  readText(path: string, shown: string): string {
    const text = readText(path, { shown, maxBytes: MAX_FILE_BYTES });
    if (!this.readFiles.has(path)) this.readFiles.set(path, { data: new TextEncoder().encode(text) });
    return text;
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
