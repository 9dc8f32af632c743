import assert from "node:assert/strict";
import { type MachineNetwork, OTHER_INTERFACE_MS, OwnAddress } from "./own_address.ts";

/** Parses addresses such as `*eth0=10.0.0.5`; the star marks the interface with the default route. */
function network(text: string): MachineNetwork {
  const entries = ["lo=127.0.0.1", ...text.split(" ").filter(Boolean)].map((each) => each.split("="));
  return {
    addresses: entries.map(([name, address]) => ({
      name: name.replace("*", ""),
      address,
      cidr: `${address}/24`,
    })),
    outward: entries.find(([name]) => name.startsWith("*"))?.[0].slice(1),
  };
}

/** Successive networks of a machine whose peer is 10.0.0.9, each with the announced address; `!` marks it as lost. */
const CASES: Record<string, [network: string, announced: string, atMs?: number][]> = {
  "takes the new address of its interface": [
    ["*eth0=10.0.0.5 docker0=172.17.0.1", "10.0.0.5"],
    ["docker0=172.17.0.1 eth0=fd00::5", "!10.0.0.5"],
    ["docker0=172.17.0.1 eth0=10.1.0.6", "10.1.0.6"],
  ],
  "keeps its address through a short loss": [
    ["*eth0=10.0.0.5 lte=100.64.0.2", "10.0.0.5"],
    ["*lte=100.64.0.2", "!10.0.0.5"],
    ["*eth0=10.0.0.5 lte=100.64.0.2", "10.0.0.5", 10_000],
    ["*lte=100.64.0.2", "!10.0.0.5", OTHER_INTERFACE_MS],
  ],
  "takes another interface after a long loss, and returns": [
    ["*eth0=10.0.0.5 lte=100.64.0.2", "10.0.0.5"],
    ["*lte=100.64.0.2", "!10.0.0.5"],
    ["*lte=100.64.0.2", "100.64.0.2", OTHER_INTERFACE_MS],
    ["*eth0=10.0.0.5 lte=100.64.0.2", "10.0.0.5", OTHER_INTERFACE_MS],
  ],
  "never falls back to a bridge of containers": [
    ["*eth0=10.0.0.5 docker0=172.17.0.1", "10.0.0.5"],
    ["docker0=172.17.0.1", "!10.0.0.5"],
    ["docker0=172.17.0.1", "!10.0.0.5", OTHER_INTERFACE_MS],
  ],
  "keeps an address that the machine still has": [
    ["*eth0=10.1.0.5", "10.1.0.5"],
    ["eth0=10.1.0.5 *vpn=10.8.0.2", "10.1.0.5"],
  ],
  "that started without a network takes the address that appears": [
    ["", "127.0.0.1"],
    ["docker0=172.17.0.1", "172.17.0.1"],
    ["docker0=172.17.0.1 *eth0=10.1.0.5", "10.1.0.5"],
  ],
  "without a default route prefers the subnet of its peers": [
    ["docker0=172.17.0.1", "172.17.0.1"],
    ["docker0=172.17.0.1 eth1=10.0.0.5", "10.0.0.5"],
    ["docker0=172.17.0.1 eth1=10.0.0.5 *eth0=192.168.1.5", "10.0.0.5"],
  ],
};

for (const [claim, steps] of Object.entries(CASES)) {
  Deno.test(`a node ${claim}`, () => {
    const own = new OwnAddress(network(steps[0][0]));
    for (const [text, announced, atMs = 0] of steps) {
      own.update(atMs, { ...network(text), peers: ["10.0.0.9"] });
      assert.equal(`${own.isLost ? "!" : ""}${own.address}`, announced, text);
    }
  });
}
