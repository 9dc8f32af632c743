import { createHash } from "node:crypto";
import type { Log } from "../../../runtime/lib/log.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { syncDirectory, writeAtomically } from "../../../runtime/lib/files.ts";

/** Name of the file with the open browser sessions in the data directory. */
export const SESSIONS_FILE = "sessions.json";
/** Maximum number of open browser sessions of one token on a node. Beyond it, its oldest one ends. */
export const MAX_BROWSER_SESSIONS = 32;

/** Client and end of a session, in milliseconds since the epoch. */
interface Session {
  client: string;
  expiresAtMs: number;
}

/** The open browser sessions, by a hash of their key. A session that is not listed is invalid. */
export class SessionList {
  readonly #sessions = new Map<string, Session>();
  #file: { dataDir: string; log: Log } | undefined;
  #saving: Promise<void> = Promise.resolve();
  #isChanged = false;

  /** Returns a list that survives restarts of the agent. If its file cannot be read, browsers must log in again. */
  static async open(dataDir: string, log: Log): Promise<SessionList> {
    const list = new SessionList();
    list.#file = { dataDir, log };
    try {
      const text = await Deno.readTextFile(`${dataDir}/${SESSIONS_FILE}`);
      for (const [id, { client, expiresAtMs }] of JSON.parse(text)) {
        list.#sessions.set(id, { client, expiresAtMs });
      }
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) {
        log.warn("cannot read the sessions of the dashboard", { reason: reasonOf(error) });
      }
    }
    return list;
  }

  /** Reports whether the session with a key is open at a time. */
  has(key: string, nowMs: number): boolean {
    return (this.#sessions.get(idOf(key))?.expiresAtMs ?? 0) > nowMs;
  }

  /** Adds a session, and removes expired ones. */
  add(key: string, session: Session, nowMs: number): Promise<void> {
    for (const [id, { expiresAtMs }] of this.#sessions) if (expiresAtMs <= nowMs) this.#sessions.delete(id);
    const own = [...this.#sessions].filter(([, { client }]) => client === session.client);
    if (own.length >= MAX_BROWSER_SESSIONS) this.#sessions.delete(own[0][0]);
    this.#sessions.set(idOf(key), session);
    return this.#save();
  }

  /** Removes a session at once. Resolves when a restart cannot bring it back; throws an Error if that is not certain. */
  async remove(key: string): Promise<void> {
    if (this.#sessions.delete(idOf(key))) await this.#save();
  }

  #save(): Promise<void> {
    this.#isChanged = true;
    // The caller of an earlier write has got its error.
    return this.#saving = this.#saving.catch(() => {}).then(() => this.#write());
  }

  async #write(): Promise<void> {
    if (this.#file === undefined || !this.#isChanged) return;
    const { dataDir, log } = this.#file, path = `${dataDir}/${SESSIONS_FILE}`;
    this.#isChanged = false;
    try {
      await writeAtomically(path, JSON.stringify([...this.#sessions]));
    } catch (error) {
      log.warn("cannot store the sessions of the dashboard; they end with the agent", {
        reason: reasonOf(error),
      });
      this.#isChanged = true;
      // The old file may list a closed session. A removal also works on a full disk.
      await Deno.remove(path).catch((error) => {
        if (!(error instanceof Deno.errors.NotFound)) throw error;
      });
      await syncDirectory(dataDir);
    }
  }
}

function idOf(key: string): string {
  return createHash("sha256").update(key).digest("hex");
}
