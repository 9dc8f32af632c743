import { existsSync, rmSync } from "node:fs";
import { resolve } from "node:path";
import { type Site, write } from "./site.ts";
import type { MountKind } from "./mount_kinds.ts";

/** Something that users do after their service has written data: a column of the table. The advice of its last command is followed. */
export interface Habit {
  /** Whether it is possible with a kind of mount; always, if absent. */
  needs?(kind: MountKind): boolean | undefined;
  act(site: Site): Promise<unknown>;
}

const isFilled = ({ source, isCovered }: MountKind) => source.includes("/") && !isCovered;
/** With `--yes`, as in every script. It is no agreement to other data. */
const up = (site: Site) => site.run("up", "--yes");

/** `cp` needs real containers, so its cells are in tests/e2e/applications/project_steps.ts. */
export const HABITS: Record<string, Habit> = {
  "another directory": {
    act(site) {
      site.checkOut();
      return up(site);
    },
  },
  "another user with another umask": {
    needs: isFilled,
    async act(site) {
      Deno.chownSync(site.original!, 1000, 1000);
      Deno.chmodSync(site.original!, 0o664);
      await site.ok("up", "--yes");
    },
  },
  "a new clone": {
    needs: isFilled,
    act(site) {
      site.checkOut();
      rmSync(`${site.cwd}/data`, { recursive: true, force: true });
      if (!site.kind.isFile) write(`${site.cwd}/data/.gitkeep`, "");
      return up(site);
    },
  },
  "an emptied original": {
    needs: isFilled,
    act(site) {
      write(site.original!, "");
      return up(site);
    },
  },
  "an edited original": {
    needs: isFilled,
    act(site) {
      site.editOriginal("edited");
      return up(site);
    },
  },
  "a renamed path": {
    act(site) {
      rename(site);
      return up(site);
    },
  },
  "a renamed path after down": {
    async act(site) {
      await site.ok("down");
      rename(site);
      await up(site);
    },
  },
  "a mount that becomes read-only": {
    needs: isFilled,
    act(site) {
      site.define({ volumes: [`${site.source}:/data:ro`] });
      return up(site);
    },
  },
  "rollback": {
    async act(site) {
      site.define({ environment: { VERSION: "2" } });
      await site.ok("up", "--yes");
      await site.serviceWrites();
      await site.ok("rollback");
    },
  },
  "run": {
    act(site) {
      return site.ok("run", "--yes", "--rm", "db", "job");
    },
  },
  "run with a renamed path": {
    act(site) {
      rename(site);
      return site.run("run", "--yes", "--rm", "db", "job");
    },
  },
  "down and up": {
    async act(site) {
      await site.ok("down", ...isFilled(site.kind) ? ["--volumes"] : []);
      await site.ok("up", "--yes");
    },
  },
  "down": { act: (site) => site.ok("down") },
  "the first command again": {
    act: (site) => site.run("up", "--yes", ...site.kind.flags),
  },
};

/** A deploy that is killed at each of its steps: a further column. */
export interface KilledCommand extends Pick<Habit, "needs"> {
  /** Does what precedes it in a new project, and returns its flags. */
  prepare(site: Site): string[] | Promise<string[]>;
}

export const KILLED_COMMANDS: Record<string, KilledCommand> = {
  "a killed move-in": { prepare: ({ kind }) => kind.flags },
  "a killed covering of a running service": {
    needs: ({ isCovered }) => isCovered,
    async prepare(site) {
      await site.ok("up", "--yes");
      await site.serviceWrites();
      return site.kind.flags;
    },
  },
};

function rename(site: Site): void {
  const path = resolve(site.cwd, site.source);
  if (existsSync(path)) Deno.renameSync(path, `${path}-renamed`);
  site.source += "-renamed";
  site.define();
}
