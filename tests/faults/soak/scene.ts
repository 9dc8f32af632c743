import { isWhole } from "../../e2e/support/live_cluster.ts";
import { type ListedVolume, volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { DATA } from "../../e2e/support/postgres_table.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { IMAGE, type Machines } from "../machines.ts";
import type { Clients } from "../mirrors/clients.ts";
import { hasSurplus, inSync, isRepaired, type Roles } from "../mirrors/copies.ts";
import { nodeIndex } from "../model.ts";
import { POSTGRES } from "../service.ts";

/** Name of the database's volume. */
export const VOLUME = "shop_pg";
/** Name of a web server's image, which each node has. */
export const WEB_IMAGE = "test/web:1";

/** PostgreSQL on a mirrored volume, beside a stateless workload. */
export class Scene {
  /** `dir` is for temporary files. */
  constructor(readonly machines: Machines, readonly clients: Clients, readonly dir: string) {}

  async deploy(): Promise<void> {
    const { machines, clients } = this, agent = machines.agent(0)!, file = `${this.dir}/compose.yaml`;
    const db = { ...POSTGRES, image: IMAGE, restart: "always", volumes: [`pg:${DATA}`] };
    const pg = { "x-hypercore": { copies: 2, size: "384m" } };
    await Deno.writeTextFile(file, JSON.stringify({ services: { db }, volumes: { pg } }));
    await agent.ok("deploy", "--yes", "--no-in-place", "-p", "shop", "-f", file);
    const server = "--mem 32 --cpu 0.5 --stop-timeout 0 -p 8080:8080";
    for (const each of machines.agents) await each.load(busyboxImage(), WEB_IMAGE);
    await agent.spawn("--image-ref", WEB_IMAGE, ...server.split(" "));
    await clients.start(machines.indexes);
  }

  /** Waits until the database commits, and all nodes list one volume with all copies in sync. */
  async converge(): Promise<Roles> {
    const { agents, indexes } = this.machines;
    await isWhole(agents);
    let views: ListedVolume[][] = [];
    return await until(() => `the volume is repaired: ${JSON.stringify(views)}`, async () => {
      await this.clients.nextCommit();
      views = await Promise.all(agents.map(volumesOn));
      const all = views.flat();
      if (
        all.length !== agents.length ||
        !all.every((each) => isRepaired(each) && !hasSurplus(each) && each.node === all[0].node)
      ) return undefined;
      const holder = nodeIndex(all[0].node), mirror = inSync(all[0]).find((node) => node !== holder)!;
      return { holder, mirror, voter: indexes.find((each) => each !== holder && each !== mirror)! };
    });
  }
}
