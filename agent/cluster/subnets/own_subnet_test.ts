import assert from "node:assert/strict";
import type { AgentConfig } from "../../config.ts";
import { checkSubnetSettings, OwnSubnet } from "./own_subnet.ts";

const ROUTES = ["10.48.0.0/20", "10.127.0.0/16", "192.168.127.0/24"];

function node() {
  const dataDir = Deno.makeTempDirSync();
  return {
    dataDir,
    /** Returns the subnet, the pool that the node has chosen, the virtual addresses, and why workloads restart. */
    async start(flags: Partial<AgentConfig>, routes: string[] = []) {
      const config = { dataDir, cluster: { joins: [] as readonly string[] }, ...flags } as AgentConfig;
      await checkSubnetSettings(config, []);
      const own = await OwnSubnet.open(config, { routes });
      await own.forgetFormer();
      return [own.cidr, own.stored.pool, own.virtualNetwork, own.former?.reason].filter(Boolean).join(" ");
    },
    [Symbol.dispose]: () => Deno.removeSync(dataDir, { recursive: true }),
  };
}

Deno.test("a node keeps the ranges of its first start until a flag changes them", async () => {
  using own = node();
  const chosen = "10.208.0.0/24 10.208.0.0/12 10.207.0.0/16";
  assert.equal(await own.start({}, ROUTES), chosen);
  assert.equal(await own.start({}), chosen);
  await assert.rejects(own.start({ virtualNetwork: "10.208.0.0/16" }), /overlaps the virtual addresses/);
  await assert.rejects(own.start({ virtualNetwork: "10.9.0.0/24" }), /not a \/16 network/);
  const other = "10.208.0.0/24 10.208.0.0/12 10.9.0.0/16";
  assert.equal(await own.start({ virtualNetwork: "10.9.0.0/16" }), `${other} --virtual-network has changed`);
  assert.equal(await own.start({}), other);
  assert.match(await own.start({ subnet: "192.168.127.0/24" }), /^192.168.127.0\/24 .* --subnet has changed/);
});

Deno.test("a node that has stored only its subnet keeps it whatever its routes are", async () => {
  using own = node();
  const stored = '{"cidr":"192.168.127.0/24","sinceMs":1,"configured":"192.168.127.0/24"}';
  await Deno.writeTextFile(`${own.dataDir}/subnet.json`, stored);
  assert.equal(await own.start({}, ROUTES), "192.168.127.0/24 10.127.0.0/16");
});
