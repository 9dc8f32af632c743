import type { ContainerSpec } from "../engine.ts";
import { runCommand } from "../lib/command.ts";
import { cannot } from "../lib/errors.ts";
import { directories, removeAll } from "../lib/files.ts";
import { Semaphore } from "../lib/locks.ts";
import { mountCommand, UNMOUNT_LAZILY } from "../trees/perl_calls.ts";

/** Time after which an attempt to mount or unmount is given up, in milliseconds. */
const TIMEOUT_MS = 30_000;
/** The flags MS_NOSUID and MS_NODEV of mount(2). */
const FLAGS = 2 | 4;

/**
 * Provides the volumes whose files are in memory. Such a volume is one tmpfs, from the start of its first
 * container on this node until the removal of the last. `NAME/users/ID` records each container, so that a
 * restarted agent knows them.
 */
export class TmpfsVolumes {
  readonly #dir: string;
  readonly #mutex = new Semaphore(1);

  constructor(stateDir: string) {
    this.#dir = `${stateDir}/tmpfs-volumes`;
  }

  /** Returns the host path of a volume's tmpfs. */
  pathOf(name: string): string {
    return `${this.#dir}/${name}/files`;
  }

  /** Mounts those of a container's volumes that are in memory, and not mounted yet. Call it before each start. */
  async mount({ id, mounts = [] }: Pick<ContainerSpec, "id" | "mounts">): Promise<void> {
    for (const { name, tmpfsOptions } of mounts.filter((mount) => mount.type === "volume")) {
      if (tmpfsOptions === undefined) continue;
      await this.#mutex.run(async () => {
        const [path, user] = [this.pathOf(name), `${this.#dir}/${name}/users/${id}`];
        for (const each of [user, path]) await Deno.mkdir(each, { recursive: true, mode: 0o700 });
        if ((await Deno.stat(path)).dev !== (await Deno.stat(user)).dev) return;
        const [program, ...args] = mountCommand({ type: "tmpfs", device: "tmpfs", path, flags: FLAGS });
        const stdin = tmpfsOptions.filter((option) => option.includes("=")).join(",");
        const { code, stderr } = await runCommand({ program, args, stdin, timeoutMs: TIMEOUT_MS });
        if (code !== 0) throw cannot(`mount the tmpfs of volume "${name}"`, "failed", stderr.trim());
      });
    }
  }

  /** Deletes the tmpfs of each volume that no other container than `id` uses. Idempotent. */
  release(id: string): Promise<void> {
    return this.#mutex.run(async () => {
      for (const name of await directories(this.#dir)) {
        const users = await directories(`${this.#dir}/${name}/users`);
        if (users.some((user) => user !== id)) await removeAll(`${this.#dir}/${name}/users/${id}`);
        else {
          const [program, ...args] = [...UNMOUNT_LAZILY, this.pathOf(name)];
          await runCommand({ program, args, timeoutMs: TIMEOUT_MS });
          await removeAll(`${this.#dir}/${name}`);
        }
      }
    });
  }

  /** Returns the ids of the containers that use a volume in memory. */
  async owners(): Promise<string[]> {
    const names = await directories(this.#dir);
    return (await Promise.all(names.map((name) => directories(`${this.#dir}/${name}/users`)))).flat();
  }
}
