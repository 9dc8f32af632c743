/**
 * Crosses each kind of mount with each habit, with the advice that the habit is given, and with a client that is killed at each step.
 * In every cell the service still reads what it wrote, unless the user has agreed: see `Site.run`.
 * Without an argument, only {@linkcode GATE_CELLS} run. `tests/long/habits.sh [PATTERN]` runs all cells, or those whose names match.
 * That task has a mount namespace of its own, which the cells with covered folders need.
 */

import assert from "node:assert/strict";
import { Semaphore } from "../../../runtime/lib/locks.ts";
import { type Advice, adviceIn } from "./advice.ts";
import { type Habit, HABITS, KILLED_COMMANDS, type KilledCommand } from "./habits.ts";
import { MOUNT_KINDS, type MountKind } from "./mount_kinds.ts";
import { type MountingNodes, startMountingNodes } from "./mounting_nodes.ts";
import { Site } from "./site.ts";

const GATE_CELLS = [
  "a volume from Docker: a renamed path after down",
  "a filled folder: a new clone",
  "a filled folder: another user with another umask",
  "a small filled file: another user with another umask",
  "a small filled file: rollback",
  "a small filled file: run",
];
/** Number of cells that run at once, because they mostly wait. */
const CONCURRENT_CELLS = 3;
/** Length of the longest chain of advice that is followed. */
const MAX_ADVICE = 3;

/** Runs `work` with a new project of one kind. */
type WithSite = (work: (site: Site) => Promise<void>) => Promise<void>;

const cells = Object.entries(MOUNT_KINDS).flatMap(([row, kind]) =>
  Object.entries({ ...KILLED_COMMANDS, ...kind.isCovered ? {} : HABITS }).filter(([, { needs }]) =>
    !needs || needs(kind)
  )
    .map(([column, habit]) => ({ name: `${row}: ${column}`, kind, habit }))
).filter(({ name }) => Deno.args.length > 0 ? name.match(Deno.args.at(-1)!) : GATE_CELLS.includes(name));
assert(Deno.args.length > 0 || cells.length === GATE_CELLS.length, "a cell of the gate is not in the table");

// Backups need a further node.
const byNodes = Map.groupBy(cells, ({ kind }) => kind.isCovered ? "n1, n2, n3" : "n1");

for (const [names, group] of byNodes) {
  Deno.test(`no habit gives a service old or empty data unasked, on ${names}`, async (t) => {
    await using cluster = await startMountingNodes(names.split(", "));
    const slots = new Semaphore(CONCURRENT_CELLS);
    const failures = group.map(({ kind, habit }) => {
      const withSite = sitesOf(cluster, kind);
      return slots.run(() => "act" in habit ? practise(habit, withSite) : killAtEachStep(habit, withSite))
        .catch((error) => error);
    });
    for (const [at, { name }] of group.entries()) {
      await t.step(name, async () => assert.ifError(await failures[at]));
    }
  });
}

/** Acts on a habit once for each piece of advice that it is given. */
async function practise({ act }: Habit, withSite: WithSite): Promise<void> {
  for (let at = 0, count = 1; at < count; at++) {
    await withSite(async (site) => {
      await site.moveIn();
      await act(site);
      const advice = lastAdvice(site);
      count = advice.length;
      if (at < count) await follow(advice[at], site);
      else assert.equal(site.history.at(-1)!.code, 0, "the refusal names no way out");
    });
  }
}

/** Kills a command, and goes on with a plain deploy. A project is used again while the kills leave no trace. */
async function killAtEachStep({ prepare }: KilledCommand, withSite: WithSite): Promise<void> {
  for (let step = 1, isKilled = true; isKilled;) {
    await withSite(async (site) => {
      const args = ["up", "--yes", ...await prepare(site)], before = await site.state();
      do isKilled = await site.kill(step++, args); while (isKilled && await site.state() === before);
      if ((await site.running()).length > 0) await site.serviceWrites();
      const again = args.filter((each) => ["up", "--yes", "--no-in-place"].includes(each));
      if ((await site.run(...again)).code !== 0) await follow(wayOut(site), site);
      await site.serviceWrites();
      await site.run(...args);
    });
  }
}

/** Follows advice, and that of each refusal on the way, until a command succeeds. */
async function follow(advice: Advice, site: Site): Promise<void> {
  site.mayDiffer ||= advice.admitsLoss;
  if (advice.after !== undefined) await site.ok(advice.after);
  for (let count = 1; (await site.run(...advice.args)).code !== 0; count++) {
    assert(count < MAX_ADVICE, "the advice leads nowhere");
    advice = wayOut(site);
  }
}

function wayOut(site: Site): Advice {
  return lastAdvice(site).find(({ admitsLoss }) => !admitsLoss) ??
    assert.fail("the refusal names no harmless way out");
}

function lastAdvice({ history }: Site): Advice[] {
  const { out, err, args } = history.at(-1)!;
  // Every deploy repeats these lines.
  const repeated = /^(warning: if \w+ dies|--verbose ).*/gm;
  return adviceIn(err.replace(repeated, "") + out, args);
}

/** Adds the commands and their output to the errors of a cell. */
function sitesOf(cluster: MountingNodes, kind: MountKind): WithSite {
  return async (work) => {
    await using site = new Site(cluster, kind);
    await work(site).catch((cause) => {
      const transcript = site.history.map(({ args, out, err }) =>
        `$ hypercore ${args.join(" ")}\n${out.slice(0, 2_000)}${err}`
      );
      throw new Error(`${transcript.join("")}=> ${cause.message}`, { cause });
    });
  };
}
