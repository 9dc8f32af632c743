import assert from "node:assert/strict";
import {
  lastingAddress,
  type MachineNetwork,
  MAX_OFFERED_ADDRESSES,
  offeredAddresses,
  OTHER_INTERFACE_MS,
  OwnAddress,
} from "./own_address.ts";

/** Parses addresses such as `*eth0=10.0.0.5`; the star marks the interface with the default route, and `~` a temporary address. */
function network(text: string): MachineNetwork {
  const entries = ["lo=127.0.0.1", ...text.split(" ").filter(Boolean)].map((each) => each.split("="));
  return {
    addresses: entries.map(([name, address]) => ({
      name: name.replace("*", ""),
      address: address.replace("~", ""),
      cidr: `${address.replace("~", "")}/24`,
      isTransient: address.startsWith("~"),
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
  "that has guessed an IPv6 address leaves it only for IPv4": [
    ["*eth0=2001:db8::5", "2001:db8::5"],
    ["*eth0=2a00::5 *eth0=2001:db8::5", "2001:db8::5"],
    ["*eth0=2001:db8::5 *eth0=10.1.0.5", "10.1.0.5"],
  ],
  "does not leave a private network for a default route of IPv6": [
    ["*eth0=2001:db8::5 eth1=10.1.0.5", "10.1.0.5"],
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

/** Like {@linkcode CASES}, for a node whose join went by the address in front. Its peer is in none of its subnets. */
const JOINED: Record<
  string,
  [proven: string, ...steps: [network: string, announced: string, atMs?: number][]]
> = {
  "keeps the address of its join": ["eth1=10.2.0.5", ["*eth0=203.0.113.5 eth1=10.2.0.5", "10.2.0.5"]],
  "follows DHCP on the interface of its join, also while its agent is stopped": [
    "eth1=10.2.0.5",
    ["*eth0=203.0.113.5 eth1=10.3.0.6", "10.3.0.6"],
    ["*eth0=203.0.113.5 eth1=10.4.0.7", "10.4.0.7"],
  ],
  "waits for the interface of its join, and returns to it": [
    "eth1=10.2.0.5",
    ["*eth0=203.0.113.5", "!10.2.0.5"],
    ["*eth0=203.0.113.5", "203.0.113.5", OTHER_INTERFACE_MS],
    ["*eth0=203.0.113.5 eth1=10.2.0.6", "10.2.0.6", OTHER_INTERFACE_MS],
  ],
  "does not replace the public address of its join by a provider's internal one": [
    "eth0=203.0.113.5",
    ["*eth0=10.10.0.5", "!203.0.113.5"],
    ["*eth0=10.10.0.5 *eth0=198.51.100.5", "198.51.100.5"],
  ],
  "follows a new IPv6 prefix, but to no temporary address": [
    "eth0=2001:db8::5",
    ["*eth0=192.168.1.5 *eth0=2001:db8::5", "2001:db8::5"],
    ["*eth0=192.168.1.5 *eth0=fd00::5 *eth0=~2a00::77 *eth0=2a00::5", "2a00::5"],
  ],
};

for (const [claim, [proven, ...steps]] of Object.entries(JOINED)) {
  Deno.test(`a node ${claim}`, () => {
    const own = new OwnAddress(network(steps[0][0]), { proven: network(proven).addresses[1] });
    for (const [text, announced, atMs = 0] of steps) {
      own.update(atMs, { ...network(text), peers: ["10.0.0.9"] });
      assert.equal(`${own.isLost ? "!" : ""}${own.address}`, announced, text);
    }
    assert.equal(own.proven?.address, own.address);
  });
}

Deno.test("a lone node prefers its public address, and a member its private one", () => {
  const machine = network("*eth0=10.10.0.5 *eth0=203.0.113.5");
  assert.equal(new OwnAddress(machine, { isAlone: true }).address, "203.0.113.5");
  assert.equal(new OwnAddress(machine).address, "10.10.0.5");
});

Deno.test("a lone node offers private networks first, and no bridge of containers", () => {
  const offers = {
    "*eth0=203.0.113.5 *eth0=2001:db8::5 docker0=172.17.0.1 eth1=10.0.0.5":
      "10.0.0.5 203.0.113.5 2001:db8::5",
    "*eth0=203.0.113.5 *eth0=10.10.0.5 eth1=10.0.0.5": "10.0.0.5 10.10.0.5 203.0.113.5",
    "vpn0=100.64.0.5 *eth0=192.168.1.5": "192.168.1.5 100.64.0.5",
    "docker0=172.17.0.1 *eth0=~2001:db8::77 *eth0=2001:db8::5 *eth0=fe80::5": "2001:db8::5",
  };
  for (const [text, offered] of Object.entries(offers)) {
    assert.equal(offeredAddresses(network(text)).join(" "), offered);
  }
  const many = Array.from({ length: MAX_OFFERED_ADDRESSES + 1 }, (_, n) => `eth${n}=10.${n}.0.5`);
  assert.equal(offeredAddresses(network(many.join(" "))).length, MAX_OFFERED_ADDRESSES);
});

Deno.test("a join from a temporary address announces the stable one of its network", () => {
  const machine = network("*eth0=fd00::5 *eth0=~2001:db8::77 *eth0=2001:db8::5 eth1=~2a00::77");
  const announced = ["2001:db8::77", "fd00::5", "2a00::77", "127.0.0.1"].map((host) =>
    lastingAddress(host, machine)?.address
  );
  assert.deepEqual(announced, ["2001:db8::5", "fd00::5", "2a00::77", undefined]);
});
