import assert from "node:assert/strict";
import { parseIptables } from "../../../../../runtime/network/foreign_firewalls/iptables_listing.ts";
import { hostLosses, hostLossLines, type Machine, type Use } from "./host_ports.ts";

const PORTS = [
  { protocol: "tcp", port: 22, owner: "sshd", isForwarded: false },
  { protocol: "udp", port: 68, owner: "dhclient", isForwarded: false },
  { protocol: "tcp", port: 5432, owner: "postgres", isForwarded: false },
  { protocol: "tcp", port: 8152, owner: "Docker's container wiki", isForwarded: true },
];
const IN_FILE = { host: "172.17.0.1", place: "/srv/site/upstreams", isExact: true, isDeliberate: false };

function planOf(uses: Use[], { rules, ...machine }: Partial<Machine> & { rules?: string } = {}): string {
  const listing = rules === undefined ? "" : `*filter\n:INPUT DROP [0:0]\n${rules}\nCOMMIT\n`;
  const firewall = {
    chains: parseIptables(listing, { tool: "iptables-nft", family: "ip" }),
    nftablesConf: "",
  };
  const client = { name: "site/proxy", link: { bridge: "br-1", address: "172.18.0.2" }, uses };
  const defaults = {
    ports: PORTS,
    allowedPorts: [],
    vanishingAddresses: ["172.18.0.1"],
    workload: "10.48.0.2",
  };
  return hostLossLines(hostLosses([client], { ...defaults, firewall, ...machine })).join("\n");
}

Deno.test("the plan offers to allow the ports that a service uses, and lists the others", () => {
  const uses = [
    { ...IN_FILE, ports: [8152] },
    { ...IN_FILE, ports: [5432] },
    { ...IN_FILE, ports: [51_234] },
  ];
  const plan = planOf(uses);
  assert.match(
    plan,
    /^! site\/proxy will no longer reach this machine's port 5432 \(postgres\); see \/srv\/site\/upstreams$/m,
  );
  assert.match(plan, /^ +sudo hypercore node allow port:5432 port:8152$/m);
  assert.match(plan, /^The services will no longer reach these ports of this machine: 22 \(sshd\)\.$/m);
  assert.equal(planOf(uses, { allowedPorts: [22, 5432, 8152] }), "");
});

Deno.test("a variable that names the machine without a port needs consent, a log does not", () => {
  const bare = { ...IN_FILE, ports: [], isExact: false };
  assert.doesNotMatch(planOf([bare]), /^!/m);
  const variable = { ...bare, place: "the variable DB_HOST of proxy", isDeliberate: true };
  assert.match(planOf([variable]), /^! site\/proxy may need .* DB_HOST .*\n.*5432 \(postgres\)/);
});

Deno.test("the gateway of a project's own network is named, since it goes away", () => {
  const plan = planOf([{ ...IN_FILE, host: "172.18.0.1", ports: [5432] }], { allowedPorts: [5432] });
  assert.match(plan, /^! site\/proxy will no longer reach 172\.18\.0\.1/);
});

Deno.test("a firewall that admits only Docker's addresses is named, even for an allowed port", () => {
  const rules = "-A INPUT -s 172.16.0.0/12 -p tcp -m tcp --dport 5432 -j ACCEPT";
  const plan = planOf([{ ...IN_FILE, ports: [5432] }], { rules, allowedPorts: [5432] });
  assert.match(
    plan,
    /will drop the services' connections to this machine's TCP port 5432\n.*\n.* -i hc-\+ -j ACCEPT/,
  );
  assert.doesNotMatch(plan, /sshd/, "Docker's containers cannot reach it either");
});
