import assert from "node:assert/strict";
import { isUnified } from "../support/cgroup.ts";
import { busyboxImage } from "../support/images.ts";
import { TestHost } from "../support/host.ts";
import { LiveAgent } from "./live_agent.ts";
import { until } from "../support/until.ts";

const IMAGE = "test/web:1";
/** Addresses of the host and of an outside machine on their link. */
const UPLINK = { host: "10.9.0.1", outside: "10.9.0.2" };
/**
 * Path of the memory limit within a container. With cgroup v1 the parent directory is a separate writable
 * file system, where a write to a wrong path would succeed.
 */
const MEMORY_LIMIT = `/sys/fs/cgroup/${isUnified() ? "memory.max" : "memory/memory.limit_in_bytes"}`;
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
  await agent.host.run("ip", "address", "add", "fd09::1/64", "dev", link.interface, "nodad");
  await outside.run("ip", "address", "add", "fd09::2/64", "dev", link.peerInterface, "nodad");
  await agent.host.run("ip", "route", "add", "default", "via", "fd09::2");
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
    "sysctl --system": ["sysctl", "-qw", "net.ipv4.ip_forward=0"],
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
  assert.match(log, /another program removed firewall rules of guests/);
  assert.match(log, /another program turned IP forwarding off/);
});

Deno.test("a container has restricted capabilities, system calls, privileges and resources", async () => {
  await using agent = await LiveAgent.start();
  await agent.load(busyboxImage(), IMAGE);
  const id = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "--pids-limit", "24");
  const sh = (script: string, ...flags: string[]) => agent.cli(["exec", ...flags, id, "sh", "-c", script]);

  const status = (await sh("cat /proc/self/status")).out;
  const field = (name: string) => new RegExp(`^${name}:\\s*(\\S+)`, "m").exec(status)?.[1];
  assert.equal(field("NoNewPrivs"), "1");
  assert.equal(field("Seccomp"), "2");
  const capabilities = (which: string) => BigInt(`0x${field(which)}`);
  const CAPS = {
    netAdmin: 12n,
    netRaw: 13n,
    sysModule: 16n,
    sysPtrace: 19n,
    sysAdmin: 21n,
    sysTime: 25n,
    mknod: 27n,
  };
  for (const set of ["CapPrm", "CapEff", "CapBnd", "CapInh", "CapAmb"]) {
    for (const [name, bit] of Object.entries(CAPS)) {
      if (name === "netRaw") continue; // ping may be allowed
      assert.equal(capabilities(set) >> bit & 1n, 0n, `${name} in ${set}`);
    }
  }
  assert.match((await sh("grep -i ^CapEff /proc/self/status", "--user", "app")).out, /0000000000000000/);

  const refused: [string, RegExp][] = [
    ["mount -t tmpfs none /tmp", /denied|not permitted/],
    ["unshare -r true", /not permitted|denied/],
    ["unshare -m true", /not permitted|denied/],
    ["mknod /tmp/sda b 8 0 && cat /tmp/sda", /not permitted|denied/],
    ["echo 1 > /proc/sys/kernel/panic", /[Rr]ead-only/],
    ["echo b > /proc/sysrq-trigger", /[Rr]ead-only|denied|nonexistent/],
    ["echo 1 > /sys/kernel/mm/ksm/run", /[Rr]ead-only|denied|nonexistent/],
    [`echo 512m > ${MEMORY_LIMIT}`, /[Rr]ead-only|denied/],
    ["hostname pwned", /not permitted|denied/],
    ["date -s 2001-01-01", /not permitted|denied/],
    ["ip link set eth0 down", /not permitted|denied/],
  ];
  for (const [script, reason] of refused) {
    // Checks the output, because not all programs report the failure by their exit code.
    const { err, out } = await sh(script);
    assert.match(err + out, reason, script);
  }
  for (const path of ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/proc/sched_debug"]) {
    assert.equal(
      (await sh(`cat ${path} 2>/dev/null | head -c 1 | wc -c`)).out.trim(),
      "0",
      `${path} is masked`,
    );
  }
  assert.equal((await sh("ls /dev | grep -E 'sd|vd|nvme|mem|kmsg|kvm' | wc -l")).out.trim(), "0");

  // The image has no program that calls keyctl or similar, so the seccomp profile is checked instead.
  const spec = JSON.parse(await agent.ok("inspect", id, "--json")).spec;
  const allowed = new Set(
    (spec.linux.seccomp.syscalls as { names: string[]; action: string }[])
      .filter(({ action }) => action === "SCMP_ACT_ALLOW").flatMap(({ names }) => names),
  );
  for (
    const call of ["keyctl", "add_key", "request_key", "bpf", "kexec_load", "init_module", "mount", "setns"]
  ) {
    assert.ok(!allowed.has(call), call);
  }
  assert.notEqual(spec.linux.seccomp.defaultAction, "SCMP_ACT_ALLOW");

  // Exceeding the process limit fails forks in the container without affecting host or agent.
  const forks = await sh("for i in $(seq 64); do sleep 5 & done; wait");
  assert.match(forks.err, /can't fork|Resource temporarily unavailable/);
  await until("its processes are gone again", async () => (await sh("true")).code === 0);
  assert.equal((await agent.list())[0].restarts, 0);
});

Deno.test("only the workload can read its environment", async () => {
  await using agent = await LiveAgent.start();
  await agent.load(busyboxImage(), IMAGE);
  const id = await agent.spawn("--image-ref", IMAGE, "--mem", "64", "--env", "PASSWORD=s3cr3t-value");
  assert.equal((await agent.ok("exec", id, "sh", "-c", "echo $PASSWORD")).trim(), "s3cr3t-value");
  for (const args of [["list", "--json"], ["list"], ["inspect", id, "--json"]]) {
    assert.ok(!(await agent.ok(...args)).includes("s3cr3t"), args.join(" "));
  }
  assert.ok(!(await agent.curl("http://127.0.0.1:8001/metrics")).includes("s3cr3t"));
  assert.ok(!(await Deno.readTextFile(agent.logFile)).includes("s3cr3t"));
});
