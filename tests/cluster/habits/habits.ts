import assert from "node:assert/strict";
import { cpSync, existsSync, rmSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { type Site, write } from "./site.ts";
import type { MountKind } from "./mount_kinds.ts";

/** Something that users do after their service has written data: a column of the table. The advice of its last command is followed. */
export interface Habit {
  /** Whether it is possible with a kind of mount; always, if absent. */
  needs?(kind: MountKind): boolean | undefined;
  act(site: Site): Promise<unknown>;
}

const hasSource = ({ source }: MountKind) => source !== undefined;
const isPath = ({ source }: MountKind) => source?.includes("/");
const hasStalePath = (kind: MountKind) => isPath(kind) && kind.isConverted && !kind.isInPlace;
const isInPlace = (kind: MountKind) => kind.isInPlace;
const isStaleFolder = (kind: MountKind) => hasStalePath(kind) && !kind.isFile && kind.flags === undefined;
/** With `--yes`, as in every script. It is no agreement to other data. */
const up = (site: Site) => site.run("up", "--yes");

/** `cp` needs real containers, so its cells are in tests/e2e/applications/project_steps.ts. */
export const HABITS: Record<string, Habit> = {
  // It advises mirrors.
  "the first deploy": { needs: (kind) => !kind.isInPlace, act: () => Promise.resolve() },
  "another directory": {
    act(site) {
      site.checkOut();
      return up(site);
    },
  },
  "another user with another umask": {
    needs: isPath,
    async act(site) {
      Deno.chownSync(site.original!, 1000, 1000);
      Deno.chmodSync(site.original!, 0o664);
      await site.ok("up", "--yes");
    },
  },
  "a new clone": {
    needs: isPath,
    act(site) {
      site.checkOut();
      rmSync(`${site.cwd}/data`, { recursive: true, force: true });
      if (!site.kind.isFile) write(`${site.cwd}/data/.gitkeep`, "");
      return up(site);
    },
  },
  "an emptied original": {
    needs: hasStalePath,
    act(site) {
      write(site.original!, "");
      return up(site);
    },
  },
  "an edited original": {
    needs: hasStalePath,
    act(site) {
      site.editOriginal("edited");
      return up(site);
    },
  },
  "current data in one checkout, and old data in another": {
    needs: hasStalePath,
    async act(site) {
      write(site.original!, site.marker);
      await site.ok("up", "--yes");
      site.editOriginal("moving day");
      await up(site);
    },
  },
  "an edit in place, and a deploy from an older checkout": {
    needs: isInPlace,
    async act(site) {
      const live = site.original!;
      site.checkOut();
      write(live, site.marker = "edited in place");
      await up(site);
    },
  },
  "a clone with a stale file, which is then deleted": {
    needs: ({ isInPlace, source }) => isInPlace && source === "./data",
    async act(site) {
      const home = site.cwd;
      site.checkOut();
      for (const text of ["moving day", "before moving day"]) {
        site.editOriginal(text);
        await site.ok("up", "--yes");
      }
      rmSync(site.cwd, { recursive: true });
      site.cwd = home;
      await site.ok("up", "--yes");
    },
  },
  "--no-in-place": {
    needs: isInPlace,
    async act(site) {
      site.livePath = undefined;
      await site.ok("up", "--yes", "--no-in-place");
      assert(!existsSync(dirname(site.original!)), "a decoy is left");
      await up(site);
    },
  },
  "--in-place later": {
    needs: isStaleFolder,
    act(site) {
      site.livePath = site.original;
      return site.ok("up", "--yes", "--in-place");
    },
  },
  "--in-place with a missing file": {
    needs: isStaleFolder,
    act(site) {
      rmSync(site.original!);
      site.livePath = site.original;
      return site.ok("up", "--yes", "--in-place");
    },
  },
  "--in-place with an unsent edit": {
    needs: isStaleFolder,
    async act(site) {
      site.editOriginal("edited");
      assert.match((await site.run("up", "--yes", "--in-place")).err, /would hide your edits/);
    },
  },
  "a renamed path": {
    needs: hasSource,
    act(site) {
      rename(site);
      return up(site);
    },
  },
  "a renamed path that keeps its data, and the next deploy": {
    needs: ({ isInPlace, source }) => isInPlace && source === "./data",
    async act(site) {
      rename(site);
      await site.ok("up", "--yes", "--mount-data", "db:/data=keep");
      site.livePath = site.original;
      await site.serviceWrites();
      await site.ok("up", "--yes");
    },
  },
  "a renamed path after down": {
    needs: hasSource,
    async act(site) {
      await site.ok("down");
      rename(site);
      await up(site);
    },
  },
  "a mount that becomes read-only": {
    needs: isPath,
    act(site) {
      site.define({ volumes: [`${site.source}:/data:ro`] });
      return up(site);
    },
  },
  "a second project with the same path": {
    needs: isPath,
    act(site) {
      site.source = resolve(site.cwd, site.source!);
      site.checkOut(`${site.name}-other`);
      site.define();
      return up(site);
    },
  },
  "rollback": {
    async act(site) {
      if (site.kind.isConverted) site.editOriginal("edited");
      site.define({ environment: { VERSION: "2" } });
      await site.ok("up", "--yes");
      await site.serviceWrites();
      await site.ok("rollback");
    },
  },
  "run": {
    act(site) {
      if (site.kind.isConverted) site.editOriginal("edited");
      return site.ok("run", "--yes", "--rm", "db", "job");
    },
  },
  "run with a renamed path": {
    needs: hasSource,
    act(site) {
      rename(site);
      return site.run("run", "--yes", "--rm", "db", "job");
    },
  },
  "down and up": {
    async act(site) {
      await site.ok("down", ...isPath(site.kind) ? ["--volumes"] : []);
      await site.ok("up", "--yes");
    },
  },
  "down": { act: (site) => site.ok("down") },
  "the first command again": {
    act: (site) => site.run("up", "--yes", ...site.kind.flags ?? []),
  },
};

/** A deploy that is killed at each of its steps: a further column. */
export interface KilledCommand extends Pick<Habit, "needs"> {
  /** Does what precedes it in a new project, and returns its flags. */
  prepare(site: Site): string[] | Promise<string[]>;
}

export const KILLED_COMMANDS: Record<string, KilledCommand> = {
  "a killed move-in": { needs: ({ isConverted }) => isConverted, prepare: ({ kind }) => kind.flags ?? [] },
  "a killed conversion of a running service": {
    needs: ({ flags, isFile }) => flags?.includes("--copies") && !isFile,
    async prepare(site) {
      await site.ok("up", "--yes");
      await site.serviceWrites();
      return site.kind.flags!;
    },
  },
  "a killed --overwrite": {
    needs: ({ source, isInPlace }) => source === "./data" && !isInPlace,
    async prepare(site) {
      await site.moveIn();
      site.editOriginal("edited");
      site.mayDiffer = true;
      return ["--overwrite", "./data"];
    },
  },
};

function rename(site: Site): void {
  const path = resolve(site.cwd, site.source!);
  // A real container's mount would follow its renamed folder, and a folder in place cannot be renamed.
  if (isPath(site.kind) && !hasStalePath(site.kind)) cpSync(path, `${path}-renamed`, { recursive: true });
  else if (existsSync(path)) Deno.renameSync(path, `${path}-renamed`);
  site.source += "-renamed";
  site.define();
  // A volume with a new name is empty in Docker too.
  site.mayDiffer = !site.kind.isConverted && !isPath(site.kind);
}
