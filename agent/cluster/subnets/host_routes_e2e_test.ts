import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { classifyRoutes } from "./core/ranges.ts";
import { hostRoutes } from "./host_routes.ts";

Deno.test("the routes of all tables count, except default routes and those of agents", async () => {
  await using host = await TestHost.create();
  await host.run(
    "sh",
    "-ec",
    `ip link add eth0 up type veth peer name hc-v0; ip link set hc-v0 up
    ip address add 192.168.0.5/16 dev eth0; ip address add 10.48.0.7/32 dev eth0; ip address add 10.49.0.1/32 dev lo
    ip route add default via 10.48.0.1 dev eth0 onlink; ip route add 128.0.0.0/1 dev eth0
    ip route add 172.16.0.0/12 dev eth0; ip route add 10.1.0.0/16 dev eth0; ip route add blackhole 10.2.0.0/24
    ip route add 10.3.0.0/16 dev eth0 table 52; ip route add 10.4.0.0/24 dev eth0 table 52; ip route add throw 10.5.0.0/24 table 52
    ip route add 10.49.0.2 dev hc-v0; ip route add unreachable 10.48.0.0/12 proto 104`,
  );
  const { routes, wideRoutes } = classifyRoutes(await hostRoutes(host.runCommand));
  assert.deepEqual(routes.toSorted(), [
    "10.1.0.0/16",
    "10.4.0.0/24",
    "10.48.0.1/32",
    "10.48.0.7/32",
    "192.168.0.0/16",
    "192.168.0.5/32",
  ]);
  assert.deepEqual(wideRoutes, ["172.16.0.0/12", "10.3.0.0/16", "10.2.0.0/24"]);
});
