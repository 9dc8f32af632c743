import assert from "node:assert/strict";
import { networkOf } from "./networks.ts";

const INTERFACES = [
  { name: "lo", cidr: "172.31.0.1/16" },
  { name: "eth0", cidr: "10.0.0.1/16" },
  { name: "eth1", cidr: "10.0.7.1/24" },
  { name: "eth1", cidr: "10.0.7.100/32" },
  { name: "eth1", cidr: "fe80::1/64" },
  { name: "eth1", cidr: "2001:db8::1/64" },
];

Deno.test("a floating address belongs to the interface with the narrowest network", () => {
  const found = ["10.0.0.100", "10.0.7.100", "2001:db8::100"].map((each) => networkOf(each, INTERFACES));
  assert.deepEqual(found, [INTERFACES[1], INTERFACES[2], INTERFACES[5]]);
});

Deno.test("an address that the machine cannot hold has a reason", () => {
  for (
    const [address, problem] of [
      ["172.31.0.100", "it is in no network of this machine (10.0.0.1/16, 10.0.7.1/24)"],
      ["2001:db9::1", "it is in no network of this machine (2001:db8::1/64)"],
      ["10.0.0.1", "it is this machine's own address"],
      ["10.0.7.255", "it is the first or last address of the network 10.0.7.1/24"],
      ["2001:db8::", "it is the first or last address of the network 2001:db8::1/64"],
    ]
  ) assert.deepEqual(networkOf(address, INTERFACES), { problem });
});
