import { stripVTControlCharacters } from "node:util";
import type { Io } from "../../../io.ts";

/** Output that can also go to a log. From then on nothing waits for the terminal, which may be gone or no longer read. */
export class LoggedOutput {
  readonly io: Io;
  /** Resolves when the terminal has taken or refused all output so far. */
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
      status: status && ((text) => this.#show(() => status(text))),
    };
  }

  logTo(file: Pick<Deno.FsFile, "writeSync">): void {
    this.#log = file;
  }

  /** Writes only to the log. */
  log(text: string): void {
    try {
      this.#log?.writeSync(new TextEncoder().encode(stripVTControlCharacters(text)));
    } catch {
      // A full disk must not keep anything from starting again.
    }
  }

  #show(write: () => Promise<void>): Promise<void> {
    if (this.#log === undefined) return write();
    this.flushed = this.flushed.then(write).catch(() => {});
    return Promise.resolve();
  }
}
