import assert from "node:assert/strict";
import {
  chooseAddress,
  defaultInterface,
  defaultIpv6Interface,
  transientAddresses,
} from "./private_address.ts";

const ROUTES = `Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT
vetha1\t027FA8C0\t00000000\t0005\t0\t0\t0\tFFFFFFFF\t0\t0\t0
eth1\t00000000\t0102000A\t0003\t0\t0\t200\t00000000\t0\t0\t0
eth0\t00000000\t010011AC\t0003\t0\t0\t100\t00000000\t0\t0\t0
`;

Deno.test("the default interface is the one with the lowest metric", () => {
  assert.equal(defaultInterface(ROUTES), "eth0");
  assert.equal(defaultInterface("Iface\tDestination\n"), undefined);
  assert.equal(defaultInterface(""), undefined);
});

Deno.test("a node advertises the address of its default route, not of a container bridge", () => {
  const bridge = { name: "vetha1", address: "192.168.127.1" };
  const loopback = { name: "lo", address: "127.0.0.1" };
  const local = { name: "eth0", address: "fe80::1" };
  const choose = (addresses: string[], outward: string | undefined = "eth0") =>
    chooseAddress(
      [loopback, local, bridge, ...addresses.map((address) => ({ name: "eth0", address }))],
      outward,
    );
  assert.equal(choose(["203.0.113.7"]), "203.0.113.7");
  assert.equal(choose(["203.0.113.7", "10.0.0.4"]), "10.0.0.4");
  assert.equal(choose(["2001:db8::1"]), "192.168.127.1", "an IPv4 address is what most clusters speak");
  assert.equal(choose([], undefined), "192.168.127.1");
  assert.equal(chooseAddress([loopback, local], "eth0"), undefined);
  const service = { name: "lo", address: "10.0.0.9" };
  assert.equal(chooseAddress([service, { name: "eth0", address: "10.0.0.4" }], undefined), "10.0.0.4");
  assert.equal(chooseAddress([service, { name: "eth0", address: "203.0.113.7" }], undefined), "10.0.0.9");
  assert.equal(chooseAddress([{ name: "eth0", address: "2001:db8::1" }], "eth0"), "2001:db8::1");
});

Deno.test("a machine with only IPv6 advertises a stable address, not Docker's bridge", () => {
  const [none, hop] = ["0".repeat(32), "fe800000000000000000000000000001"];
  const route = (prefix: string, metric: string, name: string) =>
    `${none} ${prefix} ${none} 00 ${hop} ${metric} 00000001 00000000 00000003     ${name}\n`;
  const refusing = route("00", "ffffffff", "lo");
  const routes = route("40", "00000100", "eth2") + route("00", "00000a00", "eth1") +
    route("00", "00000400", "eth0");
  assert.equal(defaultIpv6Interface(routes + refusing), "eth0");
  assert.equal(defaultIpv6Interface(refusing), undefined);

  const table = [["77", "01"], ["66", "20"], ["05", "80"]]
    .map(([end, flags]) => `20010db8${"0".repeat(22)}${end} 02 40 00 ${flags}     eth0\n`).join("");
  const transient = transientAddresses(table);
  const addresses = ["fe80::5", "2001:db8::77", "2001:db8::66", "2001:db8::5"]
    .map((address) => ({ name: "eth0", address, isTransient: transient.has(address) }));
  assert.equal(
    chooseAddress([{ name: "docker0", address: "172.17.0.1" }, ...addresses], "eth0"),
    "2001:db8::5",
  );
});
