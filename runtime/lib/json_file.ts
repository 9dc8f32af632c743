import { cannot, reasonOf } from "./errors.ts";
import { readIfExists, writeAtomically } from "./files.ts";

export interface JsonFileOptions<T> {
  /**
   * What a damaged file means. With "throw", reading it fails. A function returns the value to use instead, or
   * undefined to treat the file as missing.
   */
  onDamage: "throw" | ((reason: string) => T | undefined);
  /** Throws if the content does not have the expected form, which then counts as damage. */
  check?: (value: T) => unknown;
  /** Whether the file need not survive a crash of the machine, so that writes are not synced. */
  isVolatile?: boolean;
  /** Path of the temporary file, for a file with a single writer. By default, each write uses a new path. */
  draft?: string;
}

/** A small file with one JSON value, which is replaced atomically. */
export class JsonFile<T> {
  readonly path: string;
  readonly #options: JsonFileOptions<T>;

  constructor(path: string, options: JsonFileOptions<T>) {
    this.path = path;
    this.#options = options;
  }

  /** Returns undefined if the file does not exist. An error of the file system is thrown, and is no damage. */
  async read(): Promise<T | undefined> {
    const { onDamage, check } = this.#options;
    const text = await readIfExists(this.path);
    if (text === undefined) return undefined;
    try {
      const value: T = JSON.parse(text);
      check?.(value);
      return value;
    } catch (cause) {
      if (onDamage !== "throw") return onDamage(reasonOf(cause));
      throw cannot(`read "${this.path}"`, "failed", `it is damaged (${reasonOf(cause)})`, { cause });
    }
  }

  write(value: T): Promise<void> {
    return writeAtomically(this.path, JSON.stringify(value), this.#options);
  }
}
