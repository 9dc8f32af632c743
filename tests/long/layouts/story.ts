import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { isIPv6 } from "node:net";
import type { TestHost } from "../../support/host.ts";
import { busyboxImage } from "../../support/images.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import { listedMembers } from "../../e2e/support/listed.ts";
import { LiveAgent } from "../../e2e/support/live_agent.ts";
import { isWhole, joinAddress, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";
import { sshMachine, startWhenInstalled } from "../../e2e/support/ssh_machine.ts";
import { buildProvider } from "./provider.ts";
import type { Layout } from "./table.ts";

const IMAGE = "test/web:1";
/** Port 8080 is forwarded by the kernel, and 8081 by the HTTP proxy. */
const COMPOSE = `
services:
  files:
    image: ${IMAGE}
    command: httpd -f -p 80 -h /data
    stop_signal: SIGKILL
    ports: ["8080:80", { published: 8081, target: 80, app_protocol: http }]
    volumes: ["data:/data"]
  client:
    image: ${IMAGE}
    deploy: { mode: global }
volumes:
  data: { x-hypercore: { copies: 2 } }
`;
/** Many packets of full size, so that a wrong MTU shows. */
const LINES = 50_000;
const CONTENT = Array.from({ length: LINES }, (_, index) => `${index + 1}\n`).join("");

/**
 * Runs the steps of a layout: the README's commands form a cluster and deploy an application with a mirrored volume, which a client
 * outside reaches through every node. Then the machine of that volume dies.
 */
export async function followStory(t: Deno.TestContext, layout: Layout): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const { outside, machines } = stack.use(await buildProvider(layout));
  const agents: LiveAgent[] = [];
  for (const [index, host] of machines.entries()) {
    agents.push(stack.use(await LiveAgent.prepare({ host, name: `n${index + 1}` })));
  }
  const [n1] = agents;
  const take = (what: string, action: () => Promise<void>) =>
    step(t, what, () => action().catch((cause) => failWithLogs(cause, agents)));
  const entriesOf = (agent: LiveAgent) => {
    const n = agents.indexOf(agent) + 1;
    return layout.entries?.(n) ?? [layout.address(n)];
  };

  await take("three nodes announce the addresses that work", () => formCluster(agents, layout));
  await take("a volume is mirrored", async () => {
    await n1.load(busyboxImage(), IMAGE);
    await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
    await n1.ok("up", "--yes", "-p", "shop", "-f", `${n1.dir}/compose.yaml`);
    await primaryInSync(n1);
    await n1.ok(
      "exec",
      "-T",
      "shop/files",
      "sh",
      "-c",
      `seq ${LINES} >/data/lines && sync /data/lines /data`,
    );
  });
  await take("a client outside is served by every node", async () => {
    for (const address of agents.flatMap(entriesOf)) await untilServed(outside, address);
  });
  await take("workloads of every node resolve names, and reach the service", async () => {
    const clients = (await n1.list()).filter(({ name }) => `${name}`.includes("client"));
    assert.equal(clients.length, agents.length);
    const script = "timeout 60 wget -qO- files/lines | md5sum; nslookup -type=a outside.test";
    const sum = createHash("md5").update(CONTENT).digest("hex");
    for (const { id } of clients) {
      assert.match(
        await n1.ok("exec", "-T", `${id}`, "sh", "-c", script),
        new RegExp(`^${sum}[^]*192.0.2.7`),
      );
    }
  });
  await take("check finds no fault", async () => void await n1.ok("check"));
  await take("the other nodes serve the data after the death of its machine", async () => {
    const name = await primaryInSync(n1), primary = agents.find((agent) => agent.name === name)!;
    for (const name of layout.interfaces) await primary.host.run("ip", "link", "set", name, "down");
    await primary.killMachine();
    const others = agents.filter((agent) => agent !== primary);
    for (const address of others.flatMap(entriesOf)) await untilServed(outside, address);
  });
}

/** Starts the first agent, adds the second one over ssh, and the third one with the line that `join-token create` prints. */
async function formCluster(agents: readonly LiveAgent[], layout: Layout): Promise<void> {
  const [n1, n2, n3] = agents;
  const flags = (n: number) => layout.isBehindNat ? ["--advertise-addr", layout.address(n)] : [];
  n1.flags = flags(1);
  await n1.run();
  await addOverSsh(n2, { from: n1, args: [`root@${layout.address(2)}`, ...flags(2)] });
  n3.flags = ["--join", await joinAddress(n1), ...flags(3)];
  await n3.run();
  await isWhole(agents);
  const wanted = agents.map((_, index) => `${inUrl(layout.address(index + 1))}:7946`);
  for (const agent of agents) {
    await until(`${agent.name} lists the members at ${wanted}`, async () => {
      const listed = (await listedMembers(agent)).map(({ address }) => address);
      return wanted.every((address) => listed.includes(address));
    });
  }
}

/** Runs `node add`, and starts the new agent with the installed settings, as systemd would. */
async function addOverSsh(
  agent: LiveAgent,
  { from, args }: { from: LiveAgent; args: string[] },
): Promise<void> {
  const machine = await sshMachine(agent);
  const adding = from.cli(["node", "add", ...args, "--binary", machine.executable], { env: machine.env });
  await startWhenInstalled(agent, machine, adding);
}

/** Waits until all copies of the volume are in sync. Returns the name of its holder. */
async function primaryInSync(agent: LiveAgent): Promise<string> {
  let primary = "";
  await until("all copies are in sync", async () => {
    const { node = "", copies = [] } = (await volumesOn(agent)).at(0) ?? {};
    primary = node;
    return copies.filter(({ state }) => state === "in sync").length === 3;
  });
  return primary;
}

/** Waits until both ports at an address serve the whole file. */
async function untilServed(client: TestHost, address: string): Promise<void> {
  for (const port of [8080, 8081]) {
    const url = `http://${inUrl(address)}:${port}/lines`;
    const request = {
      program: "curl",
      args: ["-gs", "--noproxy", "*", "-m", "10", url],
      timeoutMs: DEADLINE_MS,
    };
    await until(`${url} answers`, async () => (await client.runCommand(request)).stdout === CONTENT);
  }
}

function inUrl(address: string): string {
  return isIPv6(address) ? `[${address}]` : address;
}

function failWithLogs(cause: Error, agents: readonly LiveAgent[]): never {
  const logs = agents.map(({ name, logFile }) =>
    `--- ${name}\n${Deno.readTextFileSync(logFile).slice(-3_000)}`
  );
  throw new Error(`${cause.message}\n${logs.join("\n")}`, { cause });
}
