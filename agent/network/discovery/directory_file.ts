import { JsonFile } from "../../../runtime/lib/json_file.ts";
import { Directory } from "./directory.ts";

/**
 * The file from which a restarted agent restores the {@linkcode Directory} of private networks. Like the
 * containers, the file does not survive a reboot.
 */
export class DirectoryFile {
  readonly #file: JsonFile<Directory, Directory["state"]>;
  #written?: string;

  constructor(stateDir: string) {
    this.#file = new JsonFile(`${stateDir}/private-networks.json`, {
      onDamage: () => undefined,
      decode: (state) => new Directory(state),
      isVolatile: true,
    });
  }

  /**
   * Reads the stored snapshot of the private networks (a {@linkcode Directory}). Returns an empty one if the
   * file is missing or damaged.
   */
  async read(): Promise<Directory> {
    return await this.#file.read() ?? new Directory();
  }

  /**
   * Writes a snapshot of the private networks ({@linkcode Directory}) to the file, unless it is unchanged.
   * Throws on file system errors.
   */
  async write({ state }: Directory): Promise<void> {
    const text = JSON.stringify(state);
    if (text !== this.#written) await this.#file.write(state);
    this.#written = text;
  }
}
