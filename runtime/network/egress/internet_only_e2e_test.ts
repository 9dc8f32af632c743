import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { nat64Of } from "../ipv6/addresses.ts";
import { DOCKER_RESOLVER } from "../docker_resolver.ts";
import { NAME_SERVER_PORT } from "../../lib/hosts.ts";
import { NODE_IPV6, OUTSIDE, OUTSIDE_IPV6, Site } from "../testing.ts";

/** Answers on the TCP ports in its arguments, at all addresses. */
const SERVER = `
import select, socket, sys
servers = [socket.create_server(("", int(port)), family=socket.AF_INET6, dualstack_ipv6=True) for port in sys.argv[1:]]
print("up", flush=True)
while True:
    for server in select.select(servers, [], [])[0]: server.accept()[0].close()
`;
/** Prints those of its arguments "HOST PORT" to which it can connect within the seconds of the first. */
const CLIENT = `
import socket, sys
from concurrent.futures import ThreadPoolExecutor
def reaches(target):
    try: return socket.create_connection(target.split(), float(sys.argv[1])) and target
    except OSError: return None
print(*filter(None, ThreadPoolExecutor(64).map(reaches, sys.argv[2:])), sep=",", end="")
`;

const GATEWAY = "192.168.127.1", PUBLIC_NODE = "203.0.113.1";
const [PUBLISHED, PROXY, ALLOWED] = [8081, 8082, 8083];
const INTERNET = ["198.51.100.7", "2001:db8:7::7", nat64Of("198.51.100.7")];
const PRIVATE = ["172.16.0.1", "192.168.0.1", "100.64.0.1", "198.18.0.1", "fd00::7", "2002:a00:1::1"];
/** A member as gossip reports it, and further addresses in the networks that members publish. */
const MEMBER = "198.51.100.9", NEIGHBORS = ["192.0.2.9", nat64Of("192.0.2.9"), OUTSIDE_IPV6];
const CLUSTER_NETWORKS = ["192.0.2.0/24", "192.0.2.8/29", "192.0.3.1/32", "2001:db8:91::/64"];

const at = (port: number, hosts: readonly string[]) => hosts.map((host) => `${host} ${port}`);
const OPEN = [...at(80, INTERNET), ...at(53, [GATEWAY, DOCKER_RESOLVER])];
const CLOSED = [
  ...at(80, [OUTSIDE, ...PRIVATE, MEMBER, ...NEIGHBORS]),
  ...at(53, [OUTSIDE, "169.254.169.254"]),
  ...at(PUBLISHED, [PUBLIC_NODE, GATEWAY]),
  ...[PROXY, ALLOWED].flatMap((port) => at(port, [PUBLIC_NODE, GATEWAY, NODE_IPV6])),
];

async function reached(netns: string, targets: readonly string[], seconds: number): Promise<string[]> {
  const args = [`--net=${netns}`, "python3", "-Ic", CLIENT, String(seconds), ...targets];
  return (await promisify(execFile)("nsenter", args)).stdout.split(",").filter(Boolean);
}

async function assertOnly(netns: string, open: readonly string[]): Promise<void> {
  const closed = [...OPEN, ...CLOSED].filter((target) => !open.includes(target));
  assert.deepEqual(await Promise.all([reached(netns, open, 30), reached(netns, closed, 0.7)]), [open, []]);
}

Deno.test("an internet-only container reaches no private address, node or workload", async (t) => {
  await using site = await Site.create();
  await using stack = new AsyncDisposableStack();
  const { host, outside, uplink } = site;
  const serve = async (netns: string, ...ports: number[]) => {
    const args = [`--net=${netns}`, "python3", "-Ic", SERVER, ...ports.map(String)];
    const { stdout } = stack.use(new Deno.Command("nsenter", { args, stdout: "piped" }).spawn());
    for await (const _ of stdout) break;
  };
  await site.addIpv6();
  const foreign = [...INTERNET, ...PRIVATE, MEMBER, ...NEIGHBORS].filter((each) => each !== OUTSIDE_IPV6);
  await outside.run("sh", "-ec", foreign.map((address) => `ip address add ${address} dev lo`).join("\n"));
  await host.run("ip", "address", "add", PUBLIC_NODE, "dev", uplink.interface);
  const networks = site.networks();
  await networks.host.ensureHost();
  const ordinary = await networks.attachments.attach(site.id("a"));
  const box = await networks.attachments.attach(site.id("box"), {
    rules: { isInternetOnly: true, isInternal: true },
  });
  await Promise.all([
    serve(outside.netnsPath, 80, 53),
    serve(host.netnsPath, NAME_SERVER_PORT, PROXY, ALLOWED),
    serve(ordinary.netnsPath, 80),
    serve(box.netnsPath, 80),
  ]);
  const port = { protocol: "tcp" as const, containerPort: 80, count: 1, except: [] };
  const forwarded = [ordinary, box].map(({ address }, i) => ({
    ...port,
    hostPort: PUBLISHED + 10 * i,
    targets: [address],
  }));
  await networks.host.ports.set({ forwarded, exposed: [] });
  await networks.host.setHostAccess({ openPorts: [PROXY], allowedPorts: [ALLOWED], nodeAddresses: [MEMBER] });

  await t.step(
    "an ordinary one reaches all of them",
    () => assertOnly(ordinary.netnsPath, [...OPEN, ...CLOSED]),
  );

  await t.step("until the cluster's networks are known, it reaches only the name server", async () => {
    await assertOnly(box.netnsPath, at(53, [GATEWAY, DOCKER_RESOLVER]));
  });

  await t.step("then it reaches the internet, and still serves its own ports", async () => {
    await networks.host.setClusterNetworks(CLUSTER_NETWORKS);
    await assertOnly(box.netnsPath, OPEN);
    assert.equal((await reached(outside.netnsPath, at(PUBLISHED + 10, ["10.91.0.1"]), 30)).length, 1);
    assert.equal(await networks.host.ensureHost(), false, "the table is as it should be");
  });

  await t.step("the rules return after a flush, and the next agent keeps them", async () => {
    await host.run("nft", "flush", "ruleset");
    assert.deepEqual(await reached(box.netnsPath, at(80, [OUTSIDE, ...PRIVATE]), 0.7), []);
    assert.equal(await networks.host.ensureHost(), true);
    const next = site.networks();
    await next.host.ensureHost();
    await assertOnly(box.netnsPath, OPEN);
    assert.equal(await next.host.ensureHost(), false);
  });

  await t.step("a policy restricts it further, and opens nothing", async () => {
    const egress = [{ cidr: "0.0.0.0/0", protocol: "tcp" as const, ports: [{ from: 80, to: 80 }] }];
    await networks.attachments.setRules(site.id("box"), { isInternetOnly: true, egress });
    await assertOnly(box.netnsPath, at(80, [INTERNET[0], INTERNET[2]]));
  });
});
