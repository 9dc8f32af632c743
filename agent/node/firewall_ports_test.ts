import assert from "node:assert/strict";
import { silentLog } from "../../runtime/lib/log.ts";
import { EXPORT_PORTS } from "../../runtime/mirror/requirements.ts";
import { agentPorts } from "../spec/host/agent_ports.ts";
import { PORT_SETTINGS } from "../network/ports/testing.ts";
import { FirewallPorts, MAX_NODE_PORTS, nodePorts } from "./firewall_ports.ts";

const member = (port: number, hopPort?: number) => ({
  address: { host: "10.0.0.1", port },
  tags: { hp: String(hopPort) },
});

Deno.test("the proxy's ports are open to containers, those between nodes are closed", async () => {
  const set: unknown[] = [];
  const networks = { setHostAccess: (access: unknown) => Promise.resolve(void set.push(access)) };
  const access = new FirewallPorts({ networks, agentPorts: agentPorts(PORT_SETTINGS), log: silentLog });
  using _following = access.follow({ ports: () => [7946, 9100] });
  access.proxyListens([443]);
  access.membersAre([member(7946, 7947), member(7946, 8443)], ["10.0.0.2", "fd00:0::3", "fe80::4%eth0"]);
  access.proxyListens([443, 8443]);
  const nodePorts = [7946, 7947, ...EXPORT_PORTS];
  const known = { nodePorts, nodeAddresses: ["10.0.0.1", "10.0.0.2", "fd00::3"], allowedPorts: [9100] };
  assert.deepEqual(set, [
    { openPorts: [443], nodePorts },
    { ...known, openPorts: [443], closedPorts: [7946, 7947, 8443] },
    { ...known, openPorts: [443, 8443], closedPorts: [7946, 7947] },
  ]);
  await Promise.resolve();
});

Deno.test("a member's tags cannot close privileged or too many ports", () => {
  assert.deepEqual(nodePorts([member(443, 53), member(7946, NaN), member(80_000)]), [7946]);
  const many = Array.from({ length: 2 * MAX_NODE_PORTS }, (_, index) => member(2_000 + index));
  assert.equal(nodePorts(many).length, MAX_NODE_PORTS);
});
