import { readIfExists, writeAtomically } from "../../../runtime/lib/files.ts";
import { Directory } from "./directory.ts";

/** The file from which a restarted agent restores the {@linkcode Directory}. Like the containers, it does not survive a reboot. */
export class DirectoryFile {
  readonly #path: string;
  #written?: string;

  constructor(stateDir: string) {
    this.#path = `${stateDir}/private-networks.json`;
  }

  /** Returns the stored directory; an empty one if the file is missing or damaged. */
  async read(): Promise<Directory> {
    const text = await readIfExists(this.#path);
    try {
      return new Directory(text === undefined ? undefined : JSON.parse(text));
    } catch (error) {
      if (!(error instanceof SyntaxError || error instanceof TypeError)) throw error;
      return new Directory();
    }
  }

  /** Stores a directory, unless it is unchanged. Throws the errors of the file system. */
  async write({ state }: Directory): Promise<void> {
    const text = JSON.stringify(state);
    if (text !== this.#written) await writeAtomically(this.#path, text, { isVolatile: true });
    this.#written = text;
  }
}
