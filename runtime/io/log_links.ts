import { ignoreMissing } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import { makePrivateDirectory, namesIn } from "./io_error.ts";
import { formatLogOwner } from "../contract/logs.ts";

/**
 * Maintains a directory with a symbolic link `NAME@ID.log` to each container's log. The link names tell log
 * collectors which workload a log belongs to. For a replica of a service, NAME is `APP+SERVICE.N`. For a
 * standalone workload, NAME is its name, or its id if it has no name. See docs/guides/monitoring.md.
 */
export class LogLinks {
  readonly #dir: string;
  readonly #log: Log;
  /** File names of the symbolic links, by container id. */
  readonly #links = new Map<string, string>();

  constructor(dir: string, log: Log) {
    this.#dir = dir;
    this.#log = log;
  }

  /**
   * Creates the directory of symbolic links to the containers' logs. Keeps the links that an earlier agent
   * made, so that log collectors can continue reading. Throws RuntimeError.
   */
  async start(): Promise<void> {
    await makePrivateDirectory(this.#dir);
    for (const link of namesIn(this.#dir)) this.#links.set(link.replace(/^.*@|\.log$/g, ""), link);
  }

  /** Ids of the containers whose log has a symbolic link in this directory. */
  get ids(): string[] {
    return [...this.#links.keys()];
  }

  /**
   * Creates or renames the link to a container's log. A failure is logged, not thrown, because a container
   * must start even on a full disk.
   */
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
