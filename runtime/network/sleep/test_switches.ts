// A script with further steps of the test gates_e2e_test.ts, which checks that connections to a temporarily
// unavailable service are held back. It runs in the test node's network namespace.
import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import { runCommand } from "../../lib/command.ts";
import { silentLog } from "../../lib/log.ts";
import { MountCalls } from "../../userns/mount_calls.ts";
import type { ContainerNetwork } from "../contract.ts";
import { containerNetworks } from "../mod.ts";
import { NODE_IPV6, OUTSIDE, SUBNET } from "../testing.ts";
import type { Wait } from "./switch_gates.ts";

type Place = Pick<ContainerNetwork, "netnsPath">;
const { server, client, outside, virtual, dataDir } = JSON.parse(Deno.args[0]) as
  & Record<"server" | "client", ContainerNetwork>
  & { outside: Place; virtual: string; dataDir: string };
const NODE = "10.91.0.1", PORT = 90, PROGRAM = { netnsPath: "/proc/self/ns/net" };
const AT_NAME: Wait = { kind: "address", address: virtual, clients: [client.address] };
const AT_PORT: Wait = { kind: "port", hostPort: PORT, count: 1, spared: [server.address] };

async function run(program: string, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await runCommand({ program, args, timeoutMs: 60_000 });
  return (stdout + stderr).trim();
}

const python = ({ netnsPath }: Place, code: string) =>
  run("nsenter", `--net=${netnsPath}`, "python3", "-Sc", `from socket import *\n${code}`);
const ask = (from: Place, host: string) =>
  python(from, `print(create_connection(("${host}", ${PORT})).recv(99).decode())`);
/**
 * Accepts `count` connections in the test's server, and sends each client the source address that the server
 * sees.
 */
const answer = (count = 1) =>
  python(
    server,
    `s = create_server(("", ${PORT}))
for _ in range(${count}): c, a = s.accept(); c.send(a[0].encode())`,
  );
const untilHeld = (count: number) =>
  until(
    `${count} packets wait`,
    async () => (await run("cat", "/proc/net/netfilter/nfnetlink_queue")).split(/\s+/)[2] === `${count}`,
  );
const untilReleased = (rule: string) =>
  until("the first wait has ended", async () => !(await run("nft", "list", "ruleset")).includes(rule));

async function startAgent() {
  const stack = new AsyncDisposableStack();
  const mounts = new MountCalls();
  const networks = containerNetworks({ dataDir, subnet: SUBNET, cniPath: [], mounts, log: silentLog });
  await networks.host.ensureHost();
  await run("iptables", "-P", "INPUT", "ACCEPT");
  stack.use(networks.host.sleepGates.start());
  const members = [server.address, client.address];
  return Object.assign(stack, {
    networks,
    name: (containers: string[], ...waits: Wait[]) =>
      networks.host.setPrivateNetworks({
        networks: [{ members }],
        views: [{
          containers: members,
          targets: containers.map((container) => ({ address: virtual, container })),
        }],
        idle: [virtual],
        waits,
      }),
    publish: (targets: string[], ...waits: Wait[]) =>
      networks.host.ports.set({
        forwarded: [{ protocol: "tcp", hostPort: PORT, containerPort: PORT, count: 1, except: [], targets }],
        exposed: [],
        waits,
      }),
  });
}

Deno.test("a client of a name waits for the next container and its port, and a replica does not", async () => {
  await using agent = await startAgent();
  await agent.name([], AT_NAME);
  const asked = ask(client, virtual);
  await untilHeld(1);
  assert.match(await ask(server, virtual), /refused/);
  await agent.name([server.address], { kind: "start", address: server.address, clients: [client.address] });
  await untilReleased(`${client.address} . ${virtual}`);
  assert.match(await ask(server, virtual), /refused/);
  await answer();
  assert.equal(await asked, client.address);
  assert.equal(await agent.networks.host.sleepGates.restore(), false);
});

Deno.test("the clients of a published port wait, and keep their addresses", async () => {
  await using agent = await startAgent();
  await agent.publish([], AT_PORT);
  const forwarded = [ask(outside, NODE), ask(PROGRAM, NODE)];
  const relayed = [ask(outside, NODE_IPV6), ask(PROGRAM, "127.0.0.1")];
  await untilHeld(4);
  assert.match(await ask(server, NODE), /refused/);
  using relay = Deno.listen({ hostname: "::", port: PORT });
  await agent.publish([server.address], { kind: "start", address: server.address, spared: [server.address] });
  for (const _ of relayed) (await relay.accept()).close();
  assert.match(await ask(server, NODE), /refused/);
  await untilHeld(2);
  await answer(2);
  assert.deepEqual(await Promise.all([...forwarded, ...relayed]), [OUTSIDE, NODE, "", ""]);
});

Deno.test("an attempt that went to a dead machine reaches the next container", async () => {
  await using agent = await startAgent();
  const dead = "10.48.1.2";
  await run("sh", "-c", `ip link add hc-tunnel up arp off type veth; ip route add ${dead} dev hc-tunnel`);
  await agent.publish([dead]);
  const asked = ask(outside, NODE);
  await until("it is translated", async () => (await run("conntrack", "-L")).includes(dead));
  await agent.publish([server.address], { kind: "start", address: server.address });
  await answer();
  assert.equal(await asked, OUTSIDE);
});

Deno.test("nobody keeps waiting for an agent that has ended", async () => {
  await using agent = await startAgent();
  await agent.name([], AT_NAME);
  const asked = ask(client, virtual);
  await untilHeld(1);
  await agent.disposeAsync();
  assert.match(await asked, /refused/);
});
