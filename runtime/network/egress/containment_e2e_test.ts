import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { SNAT_ADDRESS } from "../../access/private_address.ts";
import { NAME_SERVER_PORT } from "../../lib/hosts.ts";
import { NODE_IPV6, OUTSIDE, OUTSIDE_IPV6, Site } from "../testing.ts";

/** Tells each client its address, on the TCP ports in the arguments. */
const SERVER = `
import select, socket, sys
servers = [socket.create_server(("", int(port)), family=socket.AF_INET6, dualstack_ipv6=True) for port in sys.argv[1:]]
print("up", flush=True)
while True:
    for server in select.select(servers, [], [])[0]:
        client, peer = server.accept()
        with client: client.sendall(peer[0].removeprefix("::ffff:").encode())
`;
/** Prints, as JSON, what those of its arguments "HOST PORT" respond within the seconds of the first. */
const CLIENT = `
import json, socket, sys
from concurrent.futures import ThreadPoolExecutor
def ask(target):
    try: return target, socket.create_connection(target.split(), float(sys.argv[1])).recv(99).decode()
    except OSError: return None
print(json.dumps(dict(filter(None, ThreadPoolExecutor(64).map(ask, sys.argv[2:])))))
`;

const GATEWAY = "192.168.127.1", PUBLIC_NODE = "203.0.113.1", MEMBER = "192.0.2.9", NEIGHBOR = "192.0.2.10";
const [PUBLISHED, WEB, OWN, ALLOWED, DECLARED] = [8081, 8082, 8083, 8084, 8085];
const INTERNET = ["198.51.100.7", "2001:db8:7::7"], PRIVATE = ["172.16.0.1", "172.16.1.1", "fd00::7"];

const at = (port: number, hosts: readonly string[]) => hosts.map((host) => `${host} ${port}`);

async function ask(netns: string, targets: string[], seconds: number): Promise<Record<string, string>> {
  const args = [`--net=${netns}`, "python3", "-Ic", CLIENT, String(seconds), ...targets];
  return JSON.parse((await promisify(execFile)("nsenter", args)).stdout);
}

Deno.test("a contained container is a public client outside its private networks", async (t) => {
  await using site = await Site.create();
  await using stack = new AsyncDisposableStack();
  const { host, outside, uplink } = site;
  const serve = async (netns: string, ...ports: number[]) => {
    const args = [`--net=${netns}`, "python3", "-Ic", SERVER, ...ports.map(String)];
    const { stdout } = stack.use(new Deno.Command("nsenter", { args, stdout: "piped" }).spawn());
    for await (const _ of stdout) break;
  };
  await site.addIpv6();
  const foreign = [...INTERNET, ...PRIVATE, MEMBER, NEIGHBOR];
  await outside.run("sh", "-ec", foreign.map((address) => `ip address add ${address} dev lo`).join("\n"));
  await host.run("ip", "address", "add", PUBLIC_NODE, "dev", uplink.interface);
  const networks = site.networks();
  await networks.host.ensureHost();
  const ordinary = await networks.attachments.attach(site.id("a"));
  const database = await networks.attachments.attach(site.id("db"));
  const box = await networks.attachments.attach(site.id("box"), {
    rules: { containment: { openRanges: [] } },
  });
  await Promise.all([
    serve(outside.netnsPath, 80, WEB, PUBLISHED, DECLARED),
    serve(host.netnsPath, NAME_SERVER_PORT, WEB, OWN, ALLOWED, DECLARED),
    ...[ordinary, database].map(({ netnsPath }) => serve(netnsPath, 80)),
  ]);
  const port = {
    protocol: "tcp" as const,
    containerPort: 80,
    count: 1,
    except: [],
    targets: [database.address],
  };
  await networks.host.ports.set({
    forwarded: [PUBLISHED, DECLARED].map((hostPort) => ({ ...port, hostPort })),
    exposed: [],
  });
  await networks.host.setHostAccess({
    openPorts: [WEB, OWN],
    allowedPorts: [ALLOWED],
    publicPorts: [WEB, DECLARED],
  });
  await networks.host.setClusterNetworks(["192.0.2.0/24", "2001:db8:91::/64"], [PUBLIC_NODE, MEMBER]);
  const service = networks.host.virtualNetwork.replace(/0\/\d+$/, "9");
  const members = [ordinary.address, box.address, database.address];
  await networks.host.setPrivateNetworks({
    networks: [{ members: [ordinary.address, database.address] }, { members: members.slice(1) }],
    views: [{ containers: members, targets: [{ address: service, container: database.address }] }],
  });
  const visits = [WEB, DECLARED].flatMap((port) => at(port, [PUBLIC_NODE, MEMBER]));
  const open = [...at(80, [...INTERNET, database.address, service]), ...at(53, [GATEWAY]), ...visits];
  const closed = [
    ...at(80, [OUTSIDE, OUTSIDE_IPV6, ...PRIVATE, MEMBER, ordinary.address]),
    ...at(WEB, [GATEWAY, NODE_IPV6, NEIGHBOR]),
    ...at(PUBLISHED, [PUBLIC_NODE, GATEWAY, MEMBER]),
    ...[OWN, ALLOWED].flatMap((port) => at(port, [PUBLIC_NODE, GATEWAY, NODE_IPV6])),
  ];
  const assertOnly = async (netns: string, expected: string[]) => {
    const others = [...open, ...closed].filter((target) => !expected.includes(target));
    const answers = await Promise.all([ask(netns, expected, 30), ask(netns, others, 0.7)]);
    assert.deepEqual(answers.map(Object.keys), [expected, []]);
    return answers[0];
  };

  await t.step("an ordinary one reaches all servers", async () => {
    await assertOnly(ordinary.netnsPath, [...open, ...closed]);
  });

  await t.step(
    "it reaches the public ports of all nodes through its own, from a public address",
    async () => {
      const seenAs = await assertOnly(box.netnsPath, open);
      for (const target of visits) assert.equal(seenAs[target], SNAT_ADDRESS, target);
      assert.equal(await networks.host.ensureHost(), false, "the table is as it should be");
    },
  );

  await t.step("ranges open while it runs, and the next agent restores the rules", async () => {
    const openRanges = ["172.16.0.0/24", "172.16.0.0/25", "fd00::/64"];
    await networks.attachments.setRules(site.id("box"), { containment: { openRanges } });
    const next = site.networks();
    await next.host.ensureHost();
    await assertOnly(box.netnsPath, [...open, ...at(80, ["172.16.0.1", "fd00::7"])]);
    assert.equal(await next.host.ensureHost(), false);
  });

  await t.step("link-local addresses are among those that its rules reject", async () => {
    const { stdout: listing } = await host.run("nft", "list", "ruleset");
    assert.match(listing, /chain contained \{[^]*?goto internet_only\n\t\}/);
    assert.match(listing, /chain internet_only \{[^]*?169\.254\.0\.0\/16[^}]*\} goto rejected/);
    assert.match(listing, /ip6 daddr \{[^}]*fe80::\/10[^}]*\} drop/);
  });
});
