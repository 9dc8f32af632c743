import assert from "node:assert/strict";
import type { GetUsageResponse } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { busyboxImage } from "../../support/images.ts";
import { TestHost } from "../../support/host.ts";
import { LiveAgent } from "../support/live_agent.ts";
import { until } from "../../support/until.ts";

const IMAGE = "test/web:1";
/** Addresses of the host and of an outside machine on their link. */
const UPLINK = { host: "10.9.0.1", outside: "10.9.0.2" };
/**
 * Metadata addresses: of most clouds, Amazon's containers, Alibaba, Azure and Oracle Classic; IPv6 addresses
 * of Amazon and Google.
 */
const METADATA = [
  ...["169.254.169.254", "169.254.170.2", "100.100.100.200", "168.63.129.16", "192.0.0.192"],
  ...["fd00:ec2::254", "fd20:ce::254"],
];
const ECHO_PORT = 9000;
const GOSSIP_PORT = 7946;
const DNS_PORT = 53;

/** Starts a web server on an address of a host; it responds "here" to all clients. */
async function serveAt(host: TestHost, dir: string, address: string, port = ECHO_PORT): Promise<void> {
  await Deno.mkdir(`${dir}/www`, { recursive: true });
  await Deno.writeTextFile(`${dir}/www/index.html`, "here");
  const args = ["httpd", "-f", "-p", `${address}:${port}`, "-h", `${dir}/www`];
  host.spawn("/bin/busybox", args, { stdin: "null", stdout: "null", stderr: "null" });
  await until(`${address} answers`, async () => {
    const request = {
      program: "curl",
      args: ["-s", "-m", "5", `http://${address}:${port}/`],
      timeoutMs: 60_000,
    };
    return (await host.runCommand(request)).stdout === "here";
  });
}

/** Timeout of an expected response on a busy machine, seconds. */
const PATIENT_S = 30;

/**
 * Returns the first line that a guest receives from a web server; empty if it cannot connect within
 * `seconds`.
 */
async function reach(
  agent: LiveAgent,
  id: string,
  target: { address: string; port: number; host?: string; seconds?: number },
): Promise<string> {
  const { address, port, host = "any", seconds = 2 } = target;
  const talk = `printf "GET / HTTP/1.0\\r\\nHost: ${host}\\r\\n\\r\\n"; head -n 1 >&3`;
  const request = `exec 3>&1; nc -w ${seconds} ${address} ${port} -e sh -c '${talk}'`;
  return (await agent.cli(["exec", id, "sh", "-c", request])).out.trim();
}

Deno.test("a guest reaches the outside and workload URLs, but no other ports and guests", async () => {
  await using outside = await TestHost.create();
  await using agent = await LiveAgent.start();
  const link = await agent.host.connect(outside, { address: UPLINK.host, peerAddress: UPLINK.outside });
  await agent.host.addIpv6(outside, { ...link, address: "fd09::1", peerAddress: "fd09::2" });
  for (const address of METADATA) await outside.run("ip", "address", "add", address, "dev", "lo");
  await agent.host.run("ip", "address", "add", "10.77.0.1/32", "dev", "lo");
  await serveAt(outside, agent.dir, "[::]");
  await serveAt(agent.host, agent.dir, "0.0.0.0");
  for (const port of [GOSSIP_PORT, GOSSIP_PORT + 1, DNS_PORT]) {
    await serveAt(outside, agent.dir, "0.0.0.0", port);
  }
  await agent.load(busyboxImage(), IMAGE);
  const web = ["--image-ref", IMAGE, "--mem", "64", "--ports", "8080:8080"];
  const [guest, other] = await Promise.all([agent.spawn(...web), agent.spawn(...web)]);
  const addressOf = async (id: string) =>
    JSON.parse(await agent.ok("inspect", id, "--json")).address as string;
  const [own, peer] = await Promise.all([addressOf(guest), addressOf(other)]);
  // A non-empty response could also be an error page of the proxy.
  for (const id of [guest, other]) {
    await until("both serve", async () => (await agent.page(id)).startsWith("Hello"));
  }

  const open: [string, string, number][] = [
    ["itself", own, 8080],
    ["the outside", UPLINK.outside, ECHO_PORT],
    ["the outside over IPv6", "fd09::2", ECHO_PORT],
    ["Azure's name server", "168.63.129.16", DNS_PORT],
  ];
  for (const [what, address, port] of open) {
    assert.match(
      await reach(agent, guest, { address, port, seconds: PATIENT_S }),
      /^HTTP\/1\.[01] 200/,
      what,
    );
  }
  const gateway = "192.168.127.1";
  for (const port of [8000, 8001]) await serveAt(agent.host, agent.dir, gateway, port);
  // The node's proxy serves a guest its own page and another workload's, at all addresses of the node.
  for (const address of [gateway, UPLINK.host, "10.77.0.1"]) {
    for (const id of [guest, other]) {
      const target = { address, port: 8080, host: `${id}.example.com`, seconds: PATIENT_S };
      assert.match(await reach(agent, guest, target), /^HTTP\/1\.[01] 200/, `${id} by ${address}`);
    }
  }
  const forbidden: [string, string, number][] = [
    ["a host port by the gateway", gateway, ECHO_PORT],
    ["a host port by the uplink's address", UPLINK.host, ECHO_PORT],
    ["a host port by another address of the host", "10.77.0.1", ECHO_PORT],
    ["the API by the gateway", gateway, 8000],
    ["the HTTP API by the gateway", gateway, 8001],
    ["the API by its loopback address", "127.0.0.1", 8000],
    ["gossip of its own node", UPLINK.host, GOSSIP_PORT],
    ["gossip of other nodes", UPLINK.outside, GOSSIP_PORT],
    ["the proxy's port for other nodes", UPLINK.outside, GOSSIP_PORT + 1],
    ["another guest", peer, 8080],
    ...METADATA.map((address): [string, string, number] => ["metadata", address, ECHO_PORT]),
  ];
  const all = [...open, ...forbidden];
  /** Returns the targets that accept connections, of which those in `expected` get more time. */
  const connected = async (expected: typeof all, run: (script: string) => Promise<string>) => {
    const outputs = await Promise.all(all.map((target) => {
      const seconds = expected.includes(target) ? PATIENT_S : 2;
      return run(`exec 3>&1; busybox nc -w ${seconds} ${target[1]} ${target[2]} -e sh -c "echo yes >&3"`);
    }));
    return all.filter((_, i) => outputs[i].trim() === "yes");
  };
  const onHost = async (script: string) => (await agent.host.run("sh", "-c", `${script}; true`)).stdout;
  const inGuest = async (script: string) => (await agent.cli(["exec", guest, "sh", "-c", script])).out;
  assert.deepEqual(await connected(all, onHost), all);
  assert.deepEqual(await connected(open, inGuest), open);

  // IPv6: the host's end of the link has a link-local address.
  const { stdout } = await agent.host.run("sh", "-c", "ip -6 -br address show | grep ^hc-v || true");
  for (const [, address] of stdout.matchAll(/(fe80::[0-9a-f:]+)\/64/g)) {
    assert.equal(await reach(agent, guest, { address: `${address}%eth0`, port: 8080 }), "", address);
  }
  // A guest cannot add another guest's address to its interface.
  const spoof = `ip address add ${peer}/32 dev eth0; echo code $?`;
  assert.doesNotMatch((await agent.cli(["exec", guest, "sh", "-c", spoof])).out, /code 0/);
});

Deno.test("isolation and connectivity are restored after firewall changes", async () => {
  await using outside = await TestHost.create();
  await using agent = await LiveAgent.start();
  const { host } = agent;
  await host.connect(outside, { address: UPLINK.host, peerAddress: UPLINK.outside });
  for (const port of [ECHO_PORT, ECHO_PORT + 1]) await serveAt(outside, agent.dir, "0.0.0.0", port);
  await serveAt(host, agent.dir, "0.0.0.0");
  await agent.load(busyboxImage(), IMAGE);
  const policy = `${agent.dir}/policy.json`;
  const egress = [{ protocol: "tcp", ports: [ECHO_PORT] }];
  await Deno.writeTextFile(policy, JSON.stringify({ name: "narrow", mode: "enforce", network: { egress } }));
  const guest = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "--policy", policy);
  const changes = {
    "systemctl reload nftables": ["nft", "flush", "ruleset"],
    "a flush of our table": ["nft", "flush", "table", "inet", "hypercore_192_168_127_0_24"],
    "Docker's start": ["sh", "-c", "iptables -F FORWARD && iptables -P FORWARD DROP"],
    "a router that is turned off": ["sysctl", "-qw", "net.ipv4.ip_forward=1", "net.ipv4.ip_forward=0"],
  };
  for (const [what, [program, ...args]] of Object.entries(changes)) {
    await host.run(program, ...args);
    await until(`guests reach the outside after ${what}`, async () => {
      return (await reach(agent, guest, { address: UPLINK.outside, port: ECHO_PORT })).includes("200");
    });
    assert.equal(await reach(agent, guest, { address: UPLINK.host, port: ECHO_PORT }), "", what);
    assert.equal(
      await reach(agent, guest, { address: UPLINK.outside, port: ECHO_PORT + 1 }),
      "",
      `policy after ${what}`,
    );
  }
  const log = await Deno.readTextFile(agent.logFile);
  assert.match(log, /restored firewall rules of containers that another program had removed/);
  assert.match(log, /turned IP forwarding on again/);
});

Deno.test("usage has the external part of the traffic, also of a job that is gone", async () => {
  const MIB = 1 << 20;
  await using outside = await TestHost.create();
  await using agent = await LiveAgent.start({ flags: ["--proof-interval", "1s"] });
  await agent.host.connect(outside, { address: UPLINK.host, peerAddress: UPLINK.outside });
  await serveAt(outside, agent.dir, "0.0.0.0");
  await Deno.writeFile(`${agent.dir}/www/big`, new Uint8Array(MIB));
  await agent.load(busyboxImage(), IMAGE);
  const serve = `mkdir /w; head -c ${MIB} /dev/zero >/w/big; exec httpd -f -p 80 -h /w`;
  const ports = ["--ports", "8080:80", "--publish", "9080:80"];
  const id = await agent.spawn(
    IMAGE,
    "--name",
    "site",
    "--network",
    "lab",
    ...ports,
    "--",
    "sh",
    "-c",
    serve,
  );
  const curl = ["-fsS", "-o", "/dev/null", "--retry", "30", "--retry-delay", "1", "--retry-all-errors"];
  await outside.run("curl", ...curl, "-H", `Host: ${id}.example.com`, `http://${UPLINK.host}:8080/big`);
  await outside.run("curl", ...curl, `http://${UPLINK.host}:9080/big`);
  const urls = ["site", "site", `${UPLINK.outside}:${ECHO_PORT}`].map((host) => `http://${host}/big`);
  const fetchAll = urls.map((url) => `wget -qO /dev/null ${url}`).join(" && ");
  await agent.ok("run", "--rm", "--name", "job", "--network", "lab", IMAGE, "sh", "-c", fetchAll);

  const billed = async () => {
    const { usage }: GetUsageResponse = JSON.parse(await agent.ok("usage", "--since", "1d", "--json"));
    return usage.map(({ name, networkInBytes, externalInBytes, networkOutBytes, externalOutBytes }) =>
      [
        name,
        ...[networkInBytes, externalInBytes, networkOutBytes, externalOutBytes].map((bytes) =>
          Math.round(bytes / MIB)
        ),
      ].join()
    ).join(" ");
  };
  await until("the traffic is billed", async () => await billed() === "job,3,1,0,0 site,0,0,4,2");
  await until("only the counters of the site are left", async () => {
    const { stdout } = await agent.host.run("nft", "list", "ruleset");
    return new Set(stdout.match(/"hc-v\w+"(?= counter)/g)).size === 1;
  });
});
