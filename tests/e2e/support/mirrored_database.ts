import assert from "node:assert/strict";
import { Clients } from "../../faults/mirrors/clients.ts";
import { postgresImage } from "../../support/postgres.ts";
import type { LiveAgent } from "./live_agent.ts";
import { LiveCluster } from "./live_cluster.ts";
import { untilInSync, volumesOn } from "./mirrored_volumes.ts";
import { DATA, IMAGE } from "./postgres_table.ts";

/** Name of the database's volume. */
export const NAME = "shop_pg";
const COMPOSE = `
services:
  db:
    image: ${IMAGE}
    mem_limit: 256m
    ports: ["5432:5432"]
    volumes: ["pg:${DATA}"]
volumes:
  pg:
    x-hypercore: { copies: 2, min_copies: 1, size: 512m }
`;
/** Number of attempts of an action that needs the mirror to stay in sync. */
const ATTEMPTS = 4;

/** Starts three agents, PostgreSQL from a Compose file with copies on n2 and n3, and clients that keep writing. Disposal removes all. */
export async function startMirroredDatabase() {
  await using stack = new AsyncDisposableStack();
  const cluster = stack.use(
    await LiveCluster.start(3, {
      flags: ["--profile", "lan"],
      flagsOf: (i) => i === 0 ? ["--tag", "copies=no"] : [],
      isUrgent: true,
      spareHosts: 1,
    }),
  );
  const { lan, agents, agents: [voter, ...others] } = cluster;
  const image = await postgresImage();
  for (const agent of others) await agent.load(image, IMAGE);
  await Deno.writeTextFile(`${voter.dir}/compose.yaml`, COMPOSE);
  await voter.ok("deploy", "--yes", "-p", "shop", "-f", `${voter.dir}/compose.yaml`);
  const clients = stack.use(new Clients(lan.hosts.at(-1)!));
  await clients.start(others.map((agent) => agents.indexOf(agent)));

  const inSync = () => clients.nextCommit().then(() => untilInSync(cluster, { name: NAME, count: 2 }));
  /** Repeats an action while it returns false, because the mirror has just left the set. */
  const whileInSync = async (action: (primary: LiveAgent, mirror: LiveAgent) => Promise<boolean>) => {
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
      const [primary, mirror] = await inSync();
      if (await action(primary, mirror)) return;
    }
    assert.fail(`the mirror does not stay in sync\n${await cluster.logs()}`);
  };
  /** Waits until the mirror's node confirms commits. Returns false if its copy is behind, so that the volume must wait. */
  const takesOver = async (mirror: LiveAgent) => {
    let isBehind = false;
    await cluster.until("the mirror takes over", async () => {
      const { node, copies = [] } = (await volumesOn(mirror)).at(0) ?? {};
      isBehind = copies.some(({ node, state }) => node === mirror.name && state !== "in sync");
      return isBehind || node === mirror.name;
    });
    if (isBehind) return false;
    await clients.query(agents.indexOf(mirror), "select 1");
    await clients.nextCommit();
    return true;
  };

  return Object.assign(stack.move(), { cluster, clients, inSync, whileInSync, takesOver });
}
