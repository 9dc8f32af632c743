/**
 * Tests of the files of `make release` on empty machines. `HYPERCORE_STEPS=release tools/test-machine.sh` runs only these.
 *
 * @module
 */
import assert from "node:assert/strict";
import { step } from "../e2e/support/live_cluster.ts";
import { nginxImage } from "../support/nginx.ts";
import { startRegistry } from "../support/registry.ts";
import { Machine, ROOT } from "./machine.ts";
import {
  answeringYes,
  INSTALLED_PACKAGES,
  installFile,
  reachNginx,
  readmeCommand,
  REGISTRY,
  RELEASE,
  useRegistry,
} from "./readme.ts";

const SUITE = "trixie";

Deno.test("the released file is all that two empty machines need", async (t) => {
  await using stack = new AsyncDisposableStack();
  const first = await emptyMachine(stack);
  const second = stack.use(new Machine(SUITE, { lan: "release", node: 2 }));
  const login = `deploy@${second.address}`;

  await step(t, "the README's commands lead from the file to nginx's page", async () => {
    await installFile(first);
    await reachNginx(first);
  });
  await step(t, "node add joins a second machine, through a user with sudo", async () => {
    await second.control("boot");
    await second.run("echo vm2 | tee /etc/hostname >/proc/sys/kernel/hostname");
    await useRegistry(second);
    const key = await first.run(`ssh-keygen -qt ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub
      echo 'StrictHostKeyChecking accept-new' >.ssh/config`);
    await second.run(`useradd -m deploy; echo 'deploy ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/deploy
      mkdir ~deploy/.ssh; echo '${key}' >~deploy/.ssh/authorized_keys`);
    const screen = await first.run(answeringYes(readmeCommand("node add").replace(/\S+@\S+/, login)));
    assert.match(screen, /\[y\/N\][^]*vm2 has joined/);
    assert.match(await second.page(8080), /Welcome to nginx/);
    // sudo logs the arguments of its commands.
    const traces = await second.run("journalctl; ls -A ~deploy");
    assert.match(traces, /COMMAND=.*install --join @/);
    assert.doesNotMatch(traces, /hcj_|^\.hypercore/m);
  });
  await step(t, "ssh:// reaches the agent through sudo, and without it only with a token", async () => {
    const members = `hypercore node list --api ssh://${login}`;
    assert.match(await first.run(members), /^vm2\* .* alive/m);
    const token = await second.run("rm /etc/sudoers.d/deploy; hypercore token create reader --role read");
    await assert.rejects(first.run(members), /sudo: .*; log in as root/);
    assert.match(await first.run(`HYPERCORE_TOKEN='${token}' ${members}`), /^vm2\* .* alive/m);
  });
});

Deno.test("the package is all that an empty machine needs", async (t) => {
  await using stack = new AsyncDisposableStack();
  const machine = await emptyMachine(stack);

  await step(t, "the README's commands lead from the package to nginx's page", async () => {
    const command = readmeCommand(".deb");
    await useRegistry(machine);
    await machine.put([/hypercore_\S+\.deb/.exec(command)![0]], { from: RELEASE, to: "/root" });
    assert.match(await machine.run(answeringYes(command)), /the agent is ready/);
    await reachNginx(machine);
  });
  await step(t, "apt replaces the package and the agent, while nginx keeps running", async () => {
    const pids = async () =>
      (await machine.run("systemctl show --value -p MainPID hypercore; pgrep -o nginx")).split("\n");
    const [agent, nginx] = await pids();
    // dpkg calls the package's scripts as for an upgrade.
    await machine.run("apt-get install --yes --reinstall ./hypercore_*.deb");
    assert.match(await machine.page(8080), /Welcome to nginx/);
    const [newAgent, sameNginx] = await pids();
    assert.notEqual(newAgent, agent);
    assert.equal(sameNginx, nginx);
  });
  await step(t, "install leaves the package's files alone, and apt removes them", async () => {
    assert.match(await machine.run("hypercore install"), /nothing to change/);
    await machine.run("hypercore stop --grace 0 web; apt-get remove --yes hypercore");
    const left = await machine.run(
      "ls /usr/bin /usr/local/bin; systemctl list-units --state=active; nft list tables",
    );
    assert.doesNotMatch(left, /hypercore/);
  });
  await step(t, "the package is refused where an installed file would hide it", async () => {
    const installing = machine.run("touch /usr/local/bin/hypercore; dpkg --install hypercore_*.deb");
    await assert.rejects(installing, /would hide the package/);
  });
});

Deno.test("two releases of one commit are identical", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const script = '"$0/tools/release.sh" "$1/release" && diff -r "$1/release" "$2"';
  assert((await new Deno.Command("sh", { args: ["-c", script, ROOT, dir, RELEASE] }).spawn().status).success);
});

/** Boots a new machine, in a network with a package mirror and a registry that has nginx. */
async function emptyMachine(stack: AsyncDisposableStack): Promise<Machine> {
  const registry = stack.use(await startRegistry());
  await registry.push(await nginxImage(), "library/nginx:1");
  const machine = stack.use(new Machine(SUITE, { lan: "release" }));
  await machine.create(INSTALLED_PACKAGES);
  await registry.serveOn(machine, REGISTRY);
  return machine;
}
