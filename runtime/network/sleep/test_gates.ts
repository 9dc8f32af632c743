// The steps of gates_e2e_test.ts. They run in the node's network namespace, because the queue and the probes need its sockets.
import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import { runCommand } from "../../lib/command.ts";
import { silentLog } from "../../lib/log.ts";
import type { ContainerNetwork } from "../contract.ts";
import { ipv6Of } from "../ipv6/addresses.ts";
import { MAX_WAKE_PACKETS } from "../egress/packet_rates.ts";
import { tableName } from "../ruleset.ts";
import { parseSubnet } from "../subnet.ts";
import { assertCutOff, NODE_IPV6, OUTSIDE_IPV6, SUBNET } from "../testing.ts";
import { SleepGates } from "./mod.ts";
import { SleepRules } from "./rules.ts";

const { server, client, stranger, outside, virtual } = JSON.parse(Deno.args[0]) as
  & Record<"server" | "client" | "stranger", ContainerNetwork>
  & { outside: { netnsPath: string }; virtual: string };
const options = { subnet: parseSubnet(SUBNET), run: runCommand, log: silentLog, hasIpv6: () => true };
const TIMEOUT_MS = 60_000;
/** Resolution of the kernel's clock for the timeouts of nft sets, in milliseconds. */
const TICK_MS = 20;

const shell = async (script: string) =>
  (await runCommand({ program: "sh", args: ["-c", script], timeoutMs: TIMEOUT_MS })).stdout;

/** Runs Python in a container, and returns all that it prints. */
async function python({ netnsPath }: { netnsPath: string }, code: string): Promise<string> {
  const args = [`--net=${netnsPath}`, "python3", "-Sc", `from socket import *\n${code}`];
  const { stdout, stderr } = await runCommand({ program: "nsenter", args, timeoutMs: TIMEOUT_MS });
  return (stdout + stderr).trim();
}

const ask = (port = 80) =>
  python(client, `print(create_connection(("${virtual}", ${port})).recv(99).decode())`);
/**
 * Makes the server container accept a single connection, and respond with the client's address. If the
 * agent's port probe wrongly opened a real connection, it would use up this one, and the test would fail.
 */
const answer = (port = 80) =>
  python(server, `c, a = create_server(("", ${port})).accept(); c.send(a[0].encode())`);

/** Starts holding connections, like an agent that finds the server container asleep at its start. */
async function startAsleep() {
  const gates = new SleepGates(options);
  const gate = gates.open(server.address, { timeoutMs: TIMEOUT_MS });
  const started = gates.start();
  const agent = {
    gates,
    gate,
    requests: 0,
    requested: (count = 1) => until("the server is wanted", () => agent.requests === count),
    [Symbol.asyncDispose]: () => started[Symbol.asyncDispose](),
  };
  await gate.hold(() => agent.requests++);
  return agent;
}

Deno.test("only members wake it, and each waits for its port and keeps its address", async () => {
  await using agent = await startAsleep();
  await assertCutOff(stranger.netnsPath, { host: server.address });
  assert.equal(agent.requests, 0);
  const first = ask();
  await agent.requested();
  agent.gate.release();
  const second = ask(81);
  await until("both wait", async () => (await agent.gate.use()).inUse === 2);
  await answer();
  assert.equal(await first, client.address);
  await answer(81);
  assert.equal(await second, client.address);
  assert.match(await ask(), /refused/, "a port that has listened is not waited for again");
});

Deno.test("open and recent connections count as use, and those of the node do not", async () => {
  await using agent = await startAsleep();
  const { gate } = agent;
  gate.release();
  const served = python(server, `s = create_server(("", 82)); c = s.accept(); d = s.accept()`);
  const asked = ask(82);
  await until(
    "it is connected",
    async () => await shell("conntrack -L -p tcp --dport 82 --state ESTABLISHED") !== "",
  );
  await until("it is silent", async () => (await gate.use()).idleMs > 300);
  assert.equal((await gate.hold(() => agent.requests++)).inUse, 1);
  const endingMs = performance.now();
  using _healthCheck = await Deno.connect({ hostname: server.address, port: 82 });
  await Promise.all([served, asked]);
  const { inUse, idleMs } = await gate.use();
  assert.deepEqual([inUse, agent.requests], [0, 0]);
  assert.ok(idleMs <= performance.now() - endingMs + TICK_MS, `idle for ${idleMs} ms`);
});

Deno.test("an IPv6 client wakes it, keeps its address, and counts as use", async () => {
  await using agent = await startAsleep();
  const asked = python(outside, `print(create_connection(("${NODE_IPV6}", 85)).recv(99).decode())`);
  await agent.requested();
  agent.gate.release();
  const served = python(
    server,
    `s = create_server(("", 85), family=AF_INET6); c, a = s.accept(); s.accept(); c.send(a[0].encode())`,
  );
  await until(
    "it is connected",
    async () => await shell("conntrack -L -f ipv6 -p tcp --dport 85 --state ESTABLISHED") !== "",
  );
  assert.equal((await agent.gate.use()).inUse, 1);
  await until("it is silent", async () => (await agent.gate.use()).idleMs > 300);
  const endingMs = performance.now();
  using _healthCheck = await Deno.connect({ hostname: ipv6Of(server.address), port: 85 });
  await served;
  assert.equal(await asked, OUTSIDE_IPV6);
  assert.ok((await agent.gate.use()).idleMs <= performance.now() - endingMs + TICK_MS);
});

Deno.test("clients are refused if it cannot wake, and the next one tries again", async () => {
  await using agent = await startAsleep();
  for (const count of [1, 2]) {
    const asked = ask();
    await agent.requested(count);
    agent.gate.refuse();
    assert.match(await asked, /refused/);
  }
});

Deno.test("a datagram wakes it, and its client gets no error before it listens", async () => {
  await using agent = await startAsleep();
  const asked = python(
    client,
    `import select
s = socket(type=SOCK_DGRAM); s.connect(("${virtual}", 83))
while s.send(b"?") and not select.select([s], [], [], 0.05)[0]: pass
print(s.recv(99).decode())`,
  );
  await agent.requested();
  agent.gate.release();
  await python(
    server,
    `s = socket(type=SOCK_DGRAM); s.bind(("", 83)); a = s.recvfrom(9)[1]; s.sendto(a[0].encode(), a)`,
  );
  assert.equal(await asked, client.address);
});

Deno.test("the agent gets only a part of a flood to a sleeping workload", async () => {
  await using agent = await startAsleep();
  const { burst, perSecond } = MAX_WAKE_PACKETS;
  const beganMs = performance.now();
  await python(
    client,
    `s = socket(type=SOCK_DGRAM)\nfor _ in range(${20 * burst}): s.sendto(b"?", ("${virtual}", 86))`,
  );
  await agent.requested();
  const queued = Number((await shell("cat /proc/net/netfilter/nfnetlink_queue")).trim().split(/\s+/)[7]);
  assert.ok(queued > 0 && queued <= burst + perSecond * (performance.now() - beganMs) / 1_000, `${queued}`);
  assert.equal(await agent.gates.restore(), false);
});

Deno.test("a waiting client outlasts a restart of the agent, and a woken workload needs none", async () => {
  let asked;
  {
    await using agent = await startAsleep();
    asked = ask();
    await agent.requested();
  }
  {
    await using agent = await startAsleep();
    await agent.requested();
    agent.gate.release();
    await answer();
    assert.equal(await asked, client.address);
  }
  assert.match(await ask(84), /refused/);
});

Deno.test("removed rules are restored, and none remain in the end", async () => {
  {
    await using agent = await startAsleep();
    assert.equal(await agent.gates.restore(), false);
    await shell(`iptables -t mangle -F; nft delete table inet ${tableName(options.subnet)}_sleep`);
    assert.equal(await agent.gates.restore(), true);
    const asked = ask();
    await agent.requested();
    agent.gate[Symbol.dispose]();
    assert.match(await asked, /refused/);
  }
  await new SleepRules(options).removeQueueRules();
  assert.doesNotMatch(await shell("iptables-save; ip6tables-save; nft list tables"), /NFQUEUE|_sleep/);
});
