import { ignoreMissing } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { makePrivateDirectory, namesIn } from "./io_error.ts";
import { formatLogOwner } from "./log_owner.ts";

/**
 * A directory with a symbolic link `NAME@ID.log` to the log of each container, from which log collectors learn whose lines they read.
 * A replica's name is written `APP+SERVICE.N`; a workload without a name has its id instead. See docs/guides/logs.md.
 */
export class LogLinks {
  readonly #dir: string;
  readonly #log: Log;
  /** Names of the links by container id. */
  readonly #links = new Map<string, string>();

  constructor(dir: string, log: Log) {
    this.#dir = dir;
    this.#log = log;
  }

  /** Creates the directory. Links of an earlier agent stay, so that collectors go on reading. Throws RuntimeError. */
  async start(): Promise<void> {
    await makePrivateDirectory(this.#dir);
    for (const link of namesIn(this.#dir)) this.#links.set(link.replace(/^.*@|\.log$/g, ""), link);
  }

  /** Ids of the containers that have a link. */
  get ids(): string[] {
    return [...this.#links.keys()];
  }

  /** Creates or renames the link to a container's log. Only logs a failure, because a container must also start on a full disk. */
  async set(id: string, { name, path }: { name: string; path: string }): Promise<void> {
    const link = `${formatLogOwner({ name: name || id, applicationId: "" })}@${id}.log`;
    if (this.#links.get(id) === link) return;
    try {
      await this.remove(id);
      await Deno.symlink(path, `${this.#dir}/${link}`);
      this.#links.set(id, link);
    } catch (error) {
      this.#log.warn("cannot create the symbolic link through which log collectors find a container's log", {
        id,
        error: String(error),
      });
    }
  }

  /** Removes the link to a container's log. Idempotent. */
  async remove(id: string): Promise<void> {
    const link = this.#links.get(id);
    if (link !== undefined) {
      await Deno.remove(`${this.#dir}/${link}`, { recursive: true }).catch(ignoreMissing);
    }
    this.#links.delete(id);
  }
}
