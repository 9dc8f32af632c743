/**
 * `deno task site`: the story with which the README begins, by its commands. Each machine has its own disk, /srv and network. Only systemd
 * is a stand-in: the test starts each agent with the settings that `install` has written.
 *
 * @module
 */
import assert from "node:assert/strict";
import { DiskNode } from "../../support/disk_node.ts";
import { TestDocker } from "../../support/docker.ts";
import { commandsOf } from "../../support/documents.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { DEADLINE_MS, until } from "../../support/until.ts";
import type { LiveAgent, Outcome } from "../live_agent.ts";
import { isWhole, step } from "../live_cluster.ts";
import { volumesOn } from "../mirrored_volumes.ts";
import { type SshMachine, sshMachine, startWhenInstalled } from "../ssh_machine.ts";
import { COMPOSE, siteImages, UPLOADS, WEB_USER } from "./guestbook.ts";
import { Visitor } from "./visitor.ts";

const [INSTALL, ADD_SECOND, ADD_THIRD, UP] = commandsOf("README.md").map((command) =>
  command.replace(/^sudo (\.\/)?/, "").replaceAll("10.0.0.", "10.77.0.")
);
const ADDRESS = /--floating-address (\S+)/.exec(INSTALL)![1];
const DISK_BYTES = 8 * 2 ** 30;

Deno.test("a site moves from Docker to three nodes, and survives each of them", async (t) => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-site-"), (dir) => Deno.remove(dir, { recursive: true }));
  const lan = stack.use(await TestLan.create(4));
  const nodes: DiskNode[] = [];
  for (const [index, name] of ["n1", "n2", "n3"].entries()) {
    const options = { name, sizeBytes: DISK_BYTES, logFile: `${dir}/${name}.log`, isUrgent: true };
    nodes.push(stack.use(await DiskNode.create(options)));
    await boot(nodes[index], lan, index);
  }
  const agents = () => nodes.map(({ agent }) => agent), [first] = agents();
  const docker = stack.use(await TestDocker.start(first.host));
  const project = `${dir}/site`, visitor = new Visitor(lan.hosts[3], ADDRESS);
  const take = (what: string, action: () => Promise<void>) =>
    step(t, what, () => action().catch((cause) => failWithLogs(cause, dir)));

  await take("Docker runs the site", async () => {
    await Deno.mkdir(project);
    await Deno.writeTextFile(`${project}/compose.yaml`, COMPOSE);
    await first.host.run("install", "--directory", `--owner=${WEB_USER}`, "--mode=700", UPLOADS);
    for (const [name, image] of Object.entries(await siteImages())) await docker.load(image, name);
    await docker.ok("compose", "--project-directory", project, "up", "--detach");
  });
  const logins: SshMachine[] = [];
  const run = (command: string, login = logins[0]) =>
    shell(first, `cd ${project}; ${command}`, { ...docker.cliEnv, ...login.env }, docker);
  await take("three commands make a cluster, at whose address Docker serves", async () => {
    for (const agent of agents()) logins.push(await sshMachine(agent));
    const commands = [`ssh -q root@${TestLan.address(0)} ${INSTALL}`, ADD_SECOND, ADD_THIRD];
    for (const [index, agent] of agents().entries()) {
      await startWhenInstalled(agent, logins[index], run(commands[index], logins[index]));
    }
    await isWhole(agents());
    await visitor.isServed();
    visitor.takeReport();
  });
  await take("the fourth one moves the site in, with all its data", async () => {
    const { code, out, err } = await run(`echo y | script -qec '${UP}' /dev/null`);
    console.log(out + err);
    assert.equal(code, 0);
    assert.equal(out.match(/\[y\/N\]/g)?.length, 1);
    assert.equal(await docker.ok("ps", "--quiet"), "");
    assert.equal(await Deno.readTextFile(`${project}/compose.yaml`), COMPOSE);
    await visitor.isServed();
    await visitor.findsAll();
    console.log(visitor.takeReport());
  });
  for (const [index, node] of nodes.entries()) {
    await take(`n${index + 1} loses its power and returns`, async () => {
      await untilProtected(agents());
      const { wrapper } = node.agent;
      await lan.unplug([index]);
      await node.powerCut();
      await visitor.isServed();
      await visitor.findsAll();
      await Object.assign(await boot(node, lan, index), { wrapper }).run();
      await untilProtected(agents());
      await visitor.isServed();
      await visitor.findsAll();
      console.log(visitor.takeReport());
    });
  }
});

/** Boots a machine, whose /srv is on its own disk, without starting the agent. */
async function boot(node: DiskNode, lan: TestLan, index: number): Promise<LiveAgent> {
  const host = await lan.replace(index), srv = `${node.disk.path}/srv`;
  await Deno.mkdir(srv, { recursive: true });
  await host.run("mount", "--bind", srv, "/srv");
  return await node.boot(host);
}

/** Runs a script as root on a machine that has `docker` and `hypercore`. */
async function shell(
  agent: LiveAgent,
  script: string,
  env: Record<string, string>,
  docker: TestDocker,
): Promise<Outcome> {
  const { code, stdout, stderr } = await agent.host.runCommand({
    program: "sh",
    args: ["-c", `PATH=$PATH:$(dirname "$0"); ${script}`, docker.program],
    env: agent.cliEnv(env),
    timeoutMs: 3 * DEADLINE_MS,
  });
  return { code, out: stdout, err: stderr };
}

/** Waits until all nodes are members, and see two copies in sync of the database and of the uploads. */
async function untilProtected(agents: readonly LiveAgent[]): Promise<void> {
  await isWhole(agents);
  let seen: unknown;
  for (const agent of agents) {
    await until(() => `${agent.name} sees all copies in sync: ${JSON.stringify(seen)}`, async () => {
      const volumes = seen = await volumesOn(agent);
      return volumes.length === 2 &&
        volumes.every(({ problem, copies = [] }) =>
          !problem && copies.filter(({ state }) => state === "in sync").length === 2
        );
    });
  }
}

function failWithLogs(cause: Error, dir: string): never {
  const logs = ["n1", "n2", "n3"].map((name) =>
    `--- ${name}\n${Deno.readTextFileSync(`${dir}/${name}.log`).slice(-6_000)}`
  );
  throw new Error(`${cause.message}\n${logs.join("\n")}`, { cause });
}
