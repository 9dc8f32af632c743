import { createHash } from "node:crypto";
import type { ComposeApplication } from "../../compose/types.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { statePath } from "./consent.ts";

/** Prints the notes about a project that its last successful deployment from this machine did not have. */
export class ProjectNotes {
  readonly #io: Io;
  readonly #path: string | undefined;
  /** JSON array with the digests of the earlier notes. */
  readonly #before: string;
  readonly #now = new Set<string>();

  /** With `printsAll`, nothing is omitted or stored. */
  constructor(
    project: Pick<ComposeApplication, "application" | "folder">,
    { io, printsAll }: { io: Io; printsAll: boolean },
  ) {
    this.#io = io;
    this.#path = printsAll ? undefined : statePath(project, { kind: "notes", io });
    try {
      this.#before = this.#path === undefined ? "[]" : io.readTextFile(this.#path);
    } catch {
      this.#before = "[]"; // all notes are printed then
    }
  }

  async print(notes: readonly string[]): Promise<void> {
    for (const note of notes) {
      // An edit further up in the file changes the line, but not the note.
      const digest = createHash("sha256").update(note.replace(/:\d+:\d+/, "")).digest("hex");
      this.#now.add(digest);
      if (!this.#before.includes(digest)) await this.#io.err(`note: ${note}\n`);
    }
  }

  /** Stores which notes were given to {@linkcode print}. If that fails, prints a note. */
  async remember(): Promise<void> {
    const text = JSON.stringify([...this.#now]);
    if (this.#path === undefined || text === this.#before) return;
    try {
      await this.#io.writePrivateFile(this.#path, text);
    } catch (error) {
      await this.#io.err(
        `note: cannot save these notes, so the next deploy repeats them: ${
          printable((error as Error).message)
        }\n`,
      );
    }
  }
}
