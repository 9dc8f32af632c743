import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { FirewallPorts, MAX_NODE_PORTS, nodePorts } from "./firewall_ports.ts";

const member = (port: number, hopPort?: number) => ({
  address: { host: "10.0.0.1", port },
  tags: { hp: String(hopPort) },
});

Deno.test("the proxy's ports are open to containers, those between nodes are closed", async () => {
  const set: unknown[] = [];
  const networks = { setHostAccess: (access: unknown) => Promise.resolve(void set.push(access)) };
  const access = new FirewallPorts({ networks, log: silentLog });
  using _following = access.follow({ ports: () => [7946, 9100] });
  access.proxyListens([443]);
  access.membersAre([member(7946, 7947), member(7946, 8443)]);
  access.proxyListens([443, 8443]);
  assert.deepEqual(set, [
    { openPorts: [443], allowedPorts: [7946, 9100], closedPorts: [] },
    { openPorts: [443], allowedPorts: [9100], closedPorts: [7946, 7947, 8443] },
    { openPorts: [443, 8443], allowedPorts: [9100], closedPorts: [7946, 7947] },
  ]);
  await Promise.resolve();
});

Deno.test("a member's tags cannot close privileged or too many ports", () => {
  assert.deepEqual(nodePorts([member(443, 53), member(7946, NaN), member(80_000)]), [7946]);
  const many = Array.from({ length: 2 * MAX_NODE_PORTS }, (_, index) => member(2_000 + index));
  assert.equal(nodePorts(many).length, MAX_NODE_PORTS);
});
