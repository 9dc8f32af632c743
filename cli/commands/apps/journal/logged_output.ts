import { stripVTControlCharacters } from "node:util";
import type { Io } from "../../../io.ts";

/**
 * Command output that can also be written to a log file. Once logging starts, writes no longer wait for the
 * terminal, which may be closed or stalled.
 */
export class LoggedOutput {
  readonly io: Io;
  /** Resolves once all output so far has been written to the terminal, or has failed. */
  flushed = Promise.resolve();
  #log?: Pick<Deno.FsFile, "writeSync">;

  constructor(io: Io) {
    const { status } = io;
    const logged = (write: Io["out"]): Io["out"] => (text) => {
      this.log(typeof text === "string" ? text : new TextDecoder().decode(text));
      return this.#show(() => write(text));
    };
    this.io = {
      ...io,
      out: logged(io.out),
      err: logged(io.err),
      status: status && ((text, part) => this.#show(() => status(text, part))),
    };
  }

  logTo(file: Pick<Deno.FsFile, "writeSync">): void {
    this.#log = file;
  }

  /** Writes text to the log file, without showing it on the terminal. */
  log(text: string): void {
    try {
      this.#log?.writeSync(new TextEncoder().encode(stripVTControlCharacters(text)));
    } catch {
      // Ignore a failure to write the log file: a full disk must not prevent stopped services from being
      // restarted.
    }
  }

  #show(write: () => Promise<void>): Promise<void> {
    if (this.#log === undefined) return write();
    this.flushed = this.flushed.then(write).catch(() => {});
    return Promise.resolve();
  }
}
