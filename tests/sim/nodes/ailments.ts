/** Faults of machines whose agents still answer. Each round also has a site without volumes, with a replica on each machine. @module */
import assert from "node:assert/strict";
import {
  type Condition,
  conditionRefusal,
  conditionText,
} from "../../../agent/cluster/core/liveness/conditions.ts";
import { NO_WAIT_MS } from "./database.ts";
import type { Fault } from "./faults.ts";
import type { Machine } from "./machine.ts";
import { shuffled } from "./os/random.ts";
import { record } from "./timeline.ts";
import type { Roles, World } from "./world.ts";

/** Time in which each service must return, milliseconds. */
const RETURN_MS = 45_000;
const SITE_IMAGE = "web:site";

interface Ailment {
  condition: Condition;
  /** Whether the machine's containers go on serving. */
  isHarmless?: boolean;
  begin(machine: Machine): unknown;
}

const AILMENTS = {
  "a read-only disk": { condition: "disk", begin: ({ disk }) => disk.failure = "EROFS" },
  "a disk that gives only errors": { condition: "disk", begin: ({ disk }) => disk.failure = "EIO" },
  "a hung runtime": {
    condition: "runtime",
    isHarmless: true,
    begin: ({ containerd }) => containerd.hangs = "for good",
  },
  "a hung runtime and crashes": {
    condition: "runtime",
    begin(machine) {
      machine.containerd.hangs = "for good";
      return crashContainers(machine);
    },
  },
  "a link for small frames": {
    condition: "network",
    begin: (machine) => machine.maxFrameBytes = shuffled([576, 1_000, 1_400])[0],
  },
} satisfies Record<string, Ailment>;

const UNNOTICED = { maxWaitMs: NO_WAIT_MS, maxStarts: 0, keeps: ["mirror", "third"] } satisfies Partial<
  Fault
>;

/** The rounds of these faults. */
export const OF_AILING_MACHINES = {
  ...forEachAilment("the holder has", (ailment) => ({
    ...ailment.isHarmless ? UNNOTICED : { maxWaitMs: RETURN_MS, maxStarts: 1 },
    story: oneAils("holder", ailment),
  })),
  ...forEachAilment("a mirror has", (ailment) => ({
    ...ailment.condition === "runtime" ? UNNOTICED : {
      maxWaitMs: RETURN_MS,
      maxStarts: 0,
      withoutSpareCopy: { maxWaitMs: RETURN_MS, maxStarts: 1 },
      keeps: ["third"],
    },
    story: oneAils("mirror", ailment),
  })),
  ...forEachAilment("a voter has", (ailment) => ({
    ...UNNOTICED,
    appliesTo: ({ copies }) => copies === 2,
    story: oneAils("third", ailment),
  })),
  ...forEachAilment("all machines have", (ailment) => ({
    ...ailment.isHarmless ? UNNOTICED : { maxWaitMs: Infinity },
    story: (world, { holder }) =>
      nothingMoves(world, holder, async () => {
        for (const machine of world.machines) await ailment.begin(machine);
        await world.pass(2 * RETURN_MS);
      }),
  })),
  ...forEachAilment("the only copy in sync has", (ailment) => ({
    maxWaitMs: Infinity,
    appliesTo: ({ minCopies }) => minCopies === 1,
    async story(world, { holder }) {
      holder.dataPath.isCutOff = true;
      await world.until("the mirrors are dropped", () => world.database.copies.length === 1);
      await ailment.begin(holder);
      await world.pass(2 * RETURN_MS);
      if (ailment.isHarmless || ailment.condition === "network") {
        assert(
          world.database.steadyMs > RETURN_MS && world.database.waitMs < NO_WAIT_MS,
          "the database is ended",
        );
      }
      assert(world.database.primary === holder, "an outdated copy takes over");
    },
  })),
  "the holder's runtime hangs until its restart": {
    maxWaitMs: RETURN_MS,
    maxStarts: 1,
    story: (world, { holder }) =>
      nothingMoves(world, holder, async () => {
        holder.containerd.hangs = "until its restart";
        await crashContainers(holder);
        await world.pass(RETURN_MS);
      }),
  },
  "the holder is merely slow": {
    ...UNNOTICED,
    story: (world, { holder }) =>
      nothingMoves(world, holder, async () => {
        const { containerd, containerd: { restarts }, disk } = holder;
        [containerd.delayMs, disk.delayMs] = [25_000, 15_000];
        for (let count = 0; count < 100; count++) {
          holder.starveAgent(3_000);
          await world.pass(4_000, 8_000);
        }
        containerd.delayMs = disk.delayMs = 0;
        assert(containerd.restarts === restarts, "a slow containerd is restarted");
      }),
  },
  "the database is updated after its holder's disk has failed": {
    maxWaitMs: RETURN_MS,
    maxStarts: 2,
    async story(world, { holder, third }) {
      holder.disk.failure = "EROFS";
      await world.pass(RETURN_MS);
      assert(await world.deploy(third), "the update fails");
    },
  },
  "the operator works on a holder with a hung runtime": {
    ...UNNOTICED,
    async story(world, { holder, third }) {
      holder.containerd.hangs = "for good";
      await world.pass(RETURN_MS);
      assert(!await world.deploy(third), "an update is accepted that cannot stop the database");
      for (const line of ["deploy --yes", "restart shop/db.1", `node drain ${holder.name}`]) {
        const { err } = await third.run(line);
        record("operator", err);
        assert(err.includes(conditionRefusal(["runtime"])!), `${line} hides the condition or its remedy`);
      }
      await world.operate(third, `node uncordon ${holder.name}`);
    },
  },
  "the database is scaled down and up while its holder's runtime hangs": {
    maxWaitMs: Infinity,
    maxStarts: 1,
    async story(world, { holder, third }) {
      holder.containerd.hangs = "for good";
      await world.pass(RETURN_MS);
      await world.operate(third, "scale shop/db=0");
      await world.pass(0, 20_000);
      assert(await world.operate(third, "scale shop/db=1"), "the database stays down");
    },
  },
  "the holder's disk fails as an update begins": {
    maxWaitMs: RETURN_MS,
    async story(world, { holder, third }) {
      holder.disk.failure = "EROFS";
      await world.deploy(third);
    },
  },
} satisfies Record<string, Fault>;

function forEachAilment<Who extends string>(who: Who, faultOf: (ailment: Ailment) => Fault) {
  const faults = Object.entries<Ailment>(AILMENTS).map((
    [name, ailment],
  ) => [`${who} ${name}`, faultOf(ailment)]);
  return Object.fromEntries(faults) as Record<`${Who} ${keyof typeof AILMENTS}`, Fault>;
}

/** Returns a story in which the site must be whole in time, and the other nodes must name the condition. */
function oneAils(role: keyof Roles, ailment: Ailment): Fault["story"] {
  return async (world, roles) => {
    const ailing = roles[role], others = world.machines.filter((each) => each !== ailing);
    const before = await deploySite(world);
    record(ailing.name, `* its ${ailment.condition} fails`);
    await ailment.begin(ailing);
    await world.pass(RETURN_MS);
    if (ailment.isHarmless) {
      assert.deepEqual(await replicasOn(world.machines), before, "a serving replica is moved");
    } else {
      assert(
        (await replicasOn(others)).length === before.length,
        "a replica of the site does not return",
      );
    }
    for (const machine of others) {
      const [members, check] = await Promise.all([machine.run("node list"), machine.run("check --json")]);
      assert(
        members.out.includes(`bad-${ailment.condition}`),
        `members on ${machine.name} hides the condition`,
      );
      assert(
        check.out.includes(conditionText([ailment.condition])!),
        `check on ${machine.name} hides the condition`,
      );
    }
    if (ailment.condition === "network") {
      const { err } = await ailing.run("scale site/web=1");
      assert.match(err, /run the command on another node/, "a change without effect is accepted");
    }
    world.afterRound = () => removeSite(world);
  };
}

/** Asserts that no machine gets another container during `trouble`. */
async function nothingMoves(world: World, primary: Machine, problem: () => Promise<void>): Promise<void> {
  const placement = () =>
    Promise.all(world.machines.map(async ({ containers }) => (await containers.list()).map(({ id }) => id)));
  await deploySite(world);
  const before = await placement();
  record("world", "* the trouble begins");
  await problem();
  assert.deepEqual(await placement(), before, "a workload is moved");
  assert(world.database.primary === primary, "the database is moved");
  world.afterRound = async () => {
    assert.deepEqual(await placement(), before, "a workload is moved during the recovery");
    await removeSite(world);
  };
}

/** Returns the site's replicas, like {@linkcode replicasOn}. */
async function deploySite(world: World): Promise<string[]> {
  const { machines, machines: [first] } = world;
  const web = { image: SITE_IMAGE, restart: "always", deploy: { replicas: machines.length } };
  first.disk.put("/compose.yaml", JSON.stringify({ name: "site", services: { web } }));
  assert(await world.operate(first, "deploy --yes"), "the deploy of the site fails");
  for (const each of machines) {
    assert((await replicasOn([each])).length === 1, `${each.name} takes no replica`);
  }
  await world.pass(2_000, 10_000);
  return await replicasOn(machines);
}

/** Asserts that the recovery has left each replica once, and removes them. */
async function removeSite(world: World): Promise<void> {
  const { machines } = world;
  for (let waitedMs = 0; (await replicasOn(machines)).length !== machines.length; waitedMs += 1_000) {
    assert(waitedMs < 2 * RETURN_MS, "the site has too few or too many replicas after the recovery");
    await world.pass(1_000);
  }
  assert(await world.operate(machines[0], "down site"), "the removal of the site fails");
  // A machine that could not delete a replaced container tries again after a pause.
  const lists = () => Promise.all(machines.map(({ containers }) => containers.list()));
  for (
    let waitedMs = 0;
    (await lists()).flat().some(({ image }) => image === SITE_IMAGE);
    waitedMs += 1_000
  ) {
    assert(waitedMs < 2 * RETURN_MS, "a container of the site stays after its removal");
    await world.pass(1_000);
  }
}

/** Returns the names of the machines and the ids of the site's replicas that run there. */
async function replicasOn(machines: readonly Machine[]): Promise<string[]> {
  const found = machines.map(async ({ name, containers }) =>
    (await containers.list()).filter(({ image, status }) => image === SITE_IMAGE && status === "running")
      .map(({ id }) => `${name}/${id}`)
  );
  return (await Promise.all(found)).flat();
}

async function crashContainers({ containers }: Machine): Promise<void> {
  for (const { id } of await containers.list()) containers.killTask(id);
}
