import { readIfExists, writeAtomically } from "../../../runtime/lib/files.ts";
import { Directory } from "./directory.ts";

/**
 * The file from which a restarted agent restores the {@linkcode Directory} of private networks. Like the
 * containers, the file does not survive a reboot.
 */
export class DirectoryFile {
  readonly #path: string;
  #written?: string;

  constructor(stateDir: string) {
    this.#path = `${stateDir}/private-networks.json`;
  }

  /**
   * Reads the stored snapshot of the private networks (a {@linkcode Directory}). Returns an empty one if the
   * file is missing or damaged.
   */
  async read(): Promise<Directory> {
    const text = await readIfExists(this.#path);
    try {
      return new Directory(text === undefined ? undefined : JSON.parse(text));
    } catch (error) {
      if (!(error instanceof SyntaxError || error instanceof TypeError)) throw error;
      return new Directory();
    }
  }

  /**
   * Writes a snapshot of the private networks ({@linkcode Directory}) to the file, unless it is unchanged.
   * Throws on file system errors.
   */
  async write({ state }: Directory): Promise<void> {
    const text = JSON.stringify(state);
    if (text !== this.#written) await writeAtomically(this.#path, text, { isVolatile: true });
    this.#written = text;
  }
}
