import assert from "node:assert/strict";
import { freePort } from "../../tests/support/free_port.ts";
import type { NetworkRules } from "./rules.ts";
import { assertCutOff, assertReaches, serve, Site } from "./testing.ts";
import type { VirtualAddresses } from "./virtual_addresses.ts";

const DB = "10.127.0.5";
const UNUSED = "10.127.0.6";
const OF_OTHERS = "10.127.0.7";

/** Starts a program in a network namespace that returns each UDP packet to its sender. */
function echoUdp(netns: string, port: number): Promise<AsyncDisposable> {
  const script =
    `const udp = Deno.listenDatagram({ transport: 'udp', hostname: '0.0.0.0', port: ${port} });` +
    "console.log('up'); for await (const [data, from] of udp) await udp.send(data, from);";
  return runScript(netns, script);
}

/** Starts a transparent listener that sends each client the address to which it connected. */
function relay(netns: string, port: number): Promise<AsyncDisposable> {
  const module = new URL("../deno/listeners.ts", import.meta.url);
  const script = `import { listenTransparent } from "${module}";` +
    `const listener = listenTransparent({ hostname: "127.0.0.1", port });` +
    "console.log('up'); for await (const connection of listener) {" +
    "  const { hostname, port } = connection.localAddr;" +
    "  await connection.write(new TextEncoder().encode(`${hostname}:${port}\\n`)); connection.close(); }";
  return runScript(netns, `const port = ${port};${script}`);
}

/** Receives redirected datagrams, and answers each with the address that it was sent to. */
function relayUdp(netns: string, hostname: string, port: number): Promise<AsyncDisposable> {
  const module = new URL("../deno/original_destination.ts", import.meta.url);
  const script = `import { OriginalDestinations } from "${module}";` +
    `const local = { hostname: "${hostname}", port: ${port} }, destinations = new OriginalDestinations();` +
    "const socket = Deno.listenDatagram({ transport: 'udp', ...local }); console.log('up');" +
    "for await (const [, from] of socket) {" +
    "  const { hostname, port } = destinations.find(local, from) ?? {};" +
    "  await socket.send(new TextEncoder().encode(`${hostname}:${port}\\n`), from); }";
  return runScript(netns, script);
}

async function runScript(netns: string, script: string): Promise<AsyncDisposable> {
  const child = new Deno.Command("nsenter", {
    args: [`--net=${netns}`, Deno.execPath(), "eval", "--unstable-net", "--no-lock", "--no-config", script],
    stdout: "piped",
  }).spawn();
  const reader = child.stdout.getReader();
  assert.equal((await reader.read()).done, false, "the program must start");
  return {
    async [Symbol.asyncDispose]() {
      child.kill("SIGKILL");
      await child.status;
      await reader.cancel();
    },
  };
}

/** Timeouts for responses that should arrive, long enough for a busy machine, and for those that should not; seconds. */
const [PATIENT_S, BRIEF_S] = [60, 2];

/** Sends a line to `target`, which is `tcp/ADDRESS/PORT` or `udp/ADDRESS/PORT`. Returns the response; empty without one. */
async function ask(netns: string, target: string, seconds = PATIENT_S): Promise<string> {
  const script = `exec 3<>/dev/${target}; echo hello >&3; timeout ${seconds} head -n 1 <&3`;
  const args = [`--net=${netns}`, "bash", "-c", script];
  const { stdout } = await new Deno.Command("nsenter", { args, stderr: "null" }).output();
  return new TextDecoder().decode(stdout).trim();
}

Deno.test("only members of a private network reach each other at virtual addresses", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.ensureHost();
  const attach = (name: string, rules?: NetworkRules) => networks.attach(site.id(name), { rules });
  const db = await attach("db", { ingressPorts: [{ from: 8080, to: 8081 }] });
  const app = await attach("app");
  const narrow = await attach("narrow", { egress: [{ cidr: "10.0.0.0/8", protocol: "tcp" }] });
  const outsider = await attach("outsider");
  const virtual: VirtualAddresses = {
    networks: [
      { containers: [db.address, app.address, narrow.address], addresses: [DB, UNUSED] },
      { containers: [outsider.address], addresses: [OF_OTHERS] },
    ],
    replicas: [{ address: DB, container: db.address }, { address: OF_OTHERS, container: outsider.address }],
  };
  await networks.setVirtualAddresses(virtual);
  assert.equal(await networks.ensureHost(), false, "the table is as it should be");
  await using _web = await serve(db.netnsPath, 8080);
  await using _echo = await echoUdp(db.netnsPath, 8081);
  await using _closed = await serve(db.netnsPath, 9090);
  await using _own = await serve(outsider.netnsPath, 8080);

  await assertReaches(app.netnsPath, { host: DB });
  await assertReaches(db.netnsPath, { host: DB, what: "itself" });
  assert.equal(await ask(app.netnsPath, `udp/${DB}/8081`), "hello");
  await assertReaches(narrow.netnsPath, { host: DB, what: "as its policy allows" });
  assert.equal(await ask(narrow.netnsPath, `udp/${DB}/8081`, BRIEF_S), "", "its policy allows no UDP");
  await assertCutOff(app.netnsPath, { host: DB, port: 9090, what: "a port that the policy of db closes" });
  await assertCutOff(app.netnsPath, { host: UNUSED, what: "an address that leads to no container" });
  await assertCutOff(app.netnsPath, { host: db.address, what: "the container's own address" });
  await assertCutOff(app.netnsPath, { host: OF_OTHERS, what: "another network" });
  await assertCutOff(site.host.netnsPath, { host: DB, what: "from the host" });
  await assertCutOff(outsider.netnsPath, { host: DB, what: "from outside the network" });
  assert.equal(await ask(outsider.netnsPath, `udp/${DB}/8081`, BRIEF_S), "");
  // A member's address as the source.
  const inOutsider = (...command: string[]) =>
    site.host.run("nsenter", `--net=${outsider.netnsPath}`, ...command);
  await inOutsider("ip", "address", "add", `${app.address}/32`, "dev", "eth0");
  await inOutsider("ip", "route", "replace", "default", "via", outsider.gateway, "src", app.address);
  await assertCutOff(outsider.netnsPath, { host: DB, what: "with the source address of a member" });

  // The next agent keeps the addresses until it knows the workloads.
  const next = site.networks();
  assert.equal(await next.ensureHost(), true);
  await assertReaches(app.netnsPath, { host: DB, what: "after a restart of the agent" });
  await site.host.run(
    "nft",
    "add",
    "rule",
    "inet",
    "hypercore_192_168_127_0_24",
    "private_networks",
    "accept",
  );
  assert.equal(await next.ensureHost(), true, "a foreign rule is removed");
  await next.detach(site.id("db"));
  await assertCutOff(app.netnsPath, { host: DB, what: "after the end of db" });
  assert.equal(await next.ensureHost(), false);
});

Deno.test("connections and datagrams to relayed addresses arrive at transparent listeners", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.ensureHost();
  const [member, outsider] = await Promise.all(["a", "b"].map((name) => networks.attach(site.id(name))));
  const port = freePort();
  await networks.setVirtualAddresses({
    networks: [{ containers: [member.address], addresses: [DB, UNUSED] }],
    replicas: [],
    relay: { port, addresses: [DB] },
  });
  assert.equal(await networks.ensureHost(), false, "the table is as it should be");
  assert.equal(await ask(member.netnsPath, `tcp/${DB}/5432`, BRIEF_S), "", "nothing listens");
  assert.equal(await ask(member.netnsPath, `udp/${DB}/53`, BRIEF_S), "", "nothing listens");
  await using _relay = await relay(site.host.netnsPath, port);
  await using _relayUdp = await relayUdp(site.host.netnsPath, member.gateway, port);
  await site.host.run("iptables", "-P", "INPUT", "DROP"); // as ufw does
  assert.equal(await ask(member.netnsPath, `tcp/${DB}/5432`), `${DB}:5432`);
  assert.equal(await ask(member.netnsPath, `tcp/${UNUSED}/5432`, BRIEF_S), "");
  assert.equal(await ask(outsider.netnsPath, `tcp/${DB}/5432`, BRIEF_S), "");
  assert.equal(await ask(member.netnsPath, `udp/${DB}/53`), `${DB}:53`);
  assert.equal(await ask(member.netnsPath, `udp/${UNUSED}/53`, BRIEF_S), "");
  assert.equal(await ask(outsider.netnsPath, `udp/${DB}/53`, BRIEF_S), "");
  assert.equal(await site.networks().ensureHost(), true);
  assert.equal(await ask(member.netnsPath, `tcp/${DB}/5432`), `${DB}:5432`, "after a restart of the agent");
});

Deno.test("connections to a virtual address end when it leads to another container", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.ensureHost();
  const [client, first, second] = await Promise.all(
    ["client", "first", "second"].map((name) => networks.attach(site.id(name))),
  );
  const leadTo = (container: string) =>
    networks.setVirtualAddresses({
      networks: [{ containers: [client.address], addresses: [DB] }],
      replicas: [{ address: DB, container }],
    });
  await using _first = await serve(first.netnsPath);
  await using _second = await serve(second.netnsPath);
  await leadTo(first.address);
  // Connects, and uses the connection after each line on stdin.
  const script = `trap '' PIPE; exec 3<>/dev/tcp/${DB}/8080; echo open; ` +
    "while read; do printf 'HEAD / HTTP/1.1\\r\\nHost: a\\r\\n\\r\\n' >&3; head -n 1 <&3 | grep . || echo reset; done";
  const child = site.host.spawn("nsenter", [`--net=${client.netnsPath}`, "bash", "-c", script], {
    stdin: "piped",
    stdout: "piped",
    stderr: "null",
  });
  const output = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  const input = child.stdin.getWriter();
  const use = async () => {
    await input.write(new TextEncoder().encode("\n"));
    return (await output.read()).value?.trim();
  };
  assert.equal((await output.read()).value, "open\n");
  assert.equal(await use(), "HTTP/1.1 200 OK");
  assert.equal(await site.networks().ensureHost(), true);
  assert.equal(await use(), "HTTP/1.1 200 OK", "after a restart of the agent");
  await leadTo(second.address);
  assert.equal(await use(), "reset");
  await assertReaches(client.netnsPath, { host: DB });
  await input.close();
  await output.cancel();
});

Deno.test("a virtual address spreads connections over containers; drained ones continue", async () => {
  await using site = await Site.create();
  const networks = site.networks();
  await networks.ensureHost();
  const names = ["client", "first", "second", "third"];
  const [client, ...containers] = await Promise.all(names.map((name) => networks.attach(site.id(name))));
  const lead = async (to: number[], draining: number[] = []) => {
    const replicas = (indices: number[]) =>
      indices.map((at) => ({ address: DB, container: containers[at].address }));
    await networks.setVirtualAddresses({
      networks: [{ containers: [client.address], addresses: [DB] }],
      replicas: replicas(to),
      draining: replicas(draining),
    });
    assert.equal(await networks.ensureHost(), false, "the table is as it should be");
  };
  const port = 8080;
  const script = "const listener = Deno.listen({ hostname: '0.0.0.0', port: 8080 }); console.log('up');" +
    "const encode = (text) => new TextEncoder().encode(text);" +
    "for await (const connection of listener) { (async () => {" +
    "  for await (const _ of connection.readable) {" +
    "    await connection.write(encode(connection.localAddr.hostname + '\\n')); } })().catch(() => {}); }";
  await using stack = new AsyncDisposableStack();
  for (const { netnsPath } of containers) stack.use(await runScript(netnsPath, script));
  const reached = async () => {
    const all = await Promise.all(
      Array.from({ length: 48 }, () => ask(client.netnsPath, `tcp/${DB}/${port}`)),
    );
    return [...new Set(all)].sort();
  };
  const addresses = (...indices: number[]) => indices.map((at) => containers[at].address).sort();
  await lead([0, 1, 2]);
  assert.deepEqual(await reached(), addresses(0, 1, 2));

  await lead([0]);
  // Sends a line after each one on stdin.
  const loop =
    `exec 3<>/dev/tcp/${DB}/${port}; while read; do echo hello >&3; timeout ${PATIENT_S} head -n 1 <&3 || echo; done`;
  const child = site.host.spawn("nsenter", [`--net=${client.netnsPath}`, "bash", "-c", loop], {
    stdin: "piped",
    stdout: "piped",
    stderr: "null",
  });
  const output = child.stdout.pipeThrough(new TextDecoderStream()).getReader();
  const input = child.stdin.getWriter();
  const use = async () => {
    await input.write(new TextEncoder().encode("\n"));
    return (await output.read()).value?.trim();
  };
  assert.equal(await use(), containers[0].address);
  await lead([1, 2], [0]);
  assert.equal(await use(), containers[0].address, "an open connection continues");
  assert.deepEqual(await reached(), addresses(1, 2));
  await input.close();
  await output.cancel();
});
