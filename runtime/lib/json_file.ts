import { cannot, reasonOf } from "./errors.ts";
import { requirePrivate, unlessMissing, writeAtomically } from "./files.ts";

export interface JsonFileOptions<T, Stored = T> {
  /**
   * What a damaged file means. With "throw", reading it fails. A function returns the value to use instead, or
   * undefined to treat the file as missing.
   */
  onDamage: "throw" | ((reason: string) => NoInfer<T> | undefined);
  /** Returns the value for the parsed content. Throws if that has an unexpected form, which counts as damage. */
  decode?: (stored: Stored) => T;
  /** A larger file counts as damaged, and is not read. */
  maxBytes?: number;
  /** Whether reading fails unless the path is a regular file to which only its owner has access. */
  isPrivate?: boolean;
  /** What errors call the file, such as "the gossip keys". Without it, errors of the file system are not wrapped. */
  title?: string;
  /** Whether the file need not survive a crash of the machine, so that writes are not synced. */
  isVolatile?: boolean;
  /** Path of the temporary file, for a file with a single writer. By default, each write uses a new path. */
  draft?: string;
}

/** A small file with one JSON value and mode 0600, which is replaced atomically. */
export class JsonFile<T, Stored = T> {
  readonly path: string;
  readonly #options: JsonFileOptions<T, Stored>;

  constructor(path: string, options: JsonFileOptions<T, Stored>) {
    this.path = path;
    this.#options = options;
  }

  /** Returns undefined if the file does not exist. An error of the file system is thrown, and is no damage. */
  async read(): Promise<T | undefined> {
    const { maxBytes = Infinity, isPrivate } = this.#options;
    let text: string | undefined;
    try {
      if (isPrivate) requirePrivateFile(await Deno.lstat(this.path));
      const isTooLarge = maxBytes < Infinity && (await Deno.stat(this.path)).size > maxBytes;
      if (!isTooLarge) text = await Deno.readTextFile(this.path);
    } catch (error) {
      if (error instanceof Deno.errors.NotFound) return undefined;
      throw this.#titled("read", error);
    }
    return this.#parse(text);
  }

  /** Like {@linkcode read}, for a file without `maxBytes`, `isPrivate` and `title`. */
  readSync(): T | undefined {
    const text = unlessMissing(() => Deno.readTextFileSync(this.path));
    return text === undefined ? undefined : this.#parse(text);
  }

  write(value: Stored): Promise<void> {
    return writeAtomically(this.path, JSON.stringify(value), this.#options).catch((error) => {
      throw this.#titled("store", error);
    });
  }

  /** `text` is undefined if the file is too large. */
  #parse(text: string | undefined): T | undefined {
    const { onDamage, decode, maxBytes, title } = this.#options;
    try {
      if (text === undefined) throw new Error(`it has more than ${maxBytes} bytes`);
      return decode ? decode(JSON.parse(text)) : JSON.parse(text);
    } catch (cause) {
      if (onDamage !== "throw") return onDamage(reasonOf(cause));
      const action = `read ${title ? `${title} ` : ""}"${this.path}"`;
      throw cannot(action, "failed", `it is damaged (${reasonOf(cause)})`, { cause });
    }
  }

  #titled(verb: string, cause: unknown): unknown {
    const { title } = this.#options;
    return title ? cannot(`${verb} ${title} "${this.path}"`, "failed", reasonOf(cause), { cause }) : cause;
  }
}

function requirePrivateFile(info: Deno.FileInfo): void {
  if (!info.isFile) throw new Error("it is not a file");
  requirePrivate(info);
}
