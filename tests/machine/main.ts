/**
 * Tests of the installed executable on whole machines. tools/test-machine.sh runs them.
 *
 * @module
 */
import assert from "node:assert/strict";
import { sleep } from "../../runtime/lib/async.ts";
import { PROXY_USER } from "../../runtime/lib/processes.ts";
import { busyboxImage } from "../support/images.ts";
import { nginxImage } from "../support/nginx.ts";
import { startRegistry } from "../support/registry.ts";
import { GuestBook } from "./guest_book.ts";
import { Machine } from "./machine.ts";
import { VM_STEPS, vmPackages } from "./microvms.ts";
import { INSTALLED_PACKAGES, installFile, reachNginx, REGISTRY } from "./readme.ts";
import { MIRROR_PACKAGES, MIRROR_STEPS } from "./mirrors.ts";
import { TUNNEL_STEPS, tunnelPackages } from "./tunnel.ts";

const SUITE = Deno.env.get("VM_SUITE")!;
const BUILDS = Deno.env.get("HYPERCORE_BUILDS")!;
/** Names of the steps to run. All others build on the first. */
const SELECTED = new RegExp(`README|${Deno.env.get("HYPERCORE_STEPS") ?? ""}`);
const SMALL = "--cpu 0.1 --mem 32";

/** Prints and stores the signals that it gets, and needs a moment to end after its stop signal. */
const POLITE = `trap "echo SIGTERM >>/data/signals" TERM
trap "echo SIGUSR1 >>/data/signals; sleep 3; echo last words; exit 0" USR1
while :; do sleep 3600 & wait $!; done`;

/** A step of the test. Each builds on the state that the steps before it have left. */
type Step = (machine: Machine, book: GuestBook, t: Deno.TestContext) => Promise<void>;

const STEPS: Record<string, Step> = {
  async "the README's commands lead to nginx's page"(machine) {
    await installFile(machine);
    await reachNginx(machine);
    // For the later steps.
    await machine.put(["hypercore", "hypercore-next", "SHA256SUMS"], { from: BUILDS, to: "/opt/hypercore" });
    await machine.run(`echo 'APT::Get::Assume-Yes "true";' >/etc/apt/apt.conf.d/yes
      echo 'debconf debconf/frontend select Noninteractive' | debconf-set-selections
      apt-get install --no-install-recommends curl`);
  },

  ...VM_STEPS,

  async "a workload has a user namespace and an AppArmor profile"(machine) {
    const seen = await machine.run("hypercore exec web cat /proc/1/uid_map /proc/1/attr/current");
    assert.match(seen, /^0 +[1-9]\d* +\d+\nhypercore-container( \(enforce\)|\/\/&unconfined \(mixed\))$/);
  },

  async "a workload's processes can signal and inspect each other, also with Ubuntu's setting"(machine) {
    const setting = "/proc/sys/kernel/apparmor_restrict_unprivileged_unconfined";
    assert.equal(await machine.run(`[ -e ${setting} ] && cat ${setting} || echo 1`), "1");
    // The kernel checks the right to trace a process before it shows the process's namespaces.
    await machine.run("hypercore exec web sh -c 'sleep 60 & readlink /proc/$!/ns/pid && kill $!'");
  },

  async "the kernel enforces the limits of a workload"(machine) {
    const spawned = await machine.run(
      `hypercore spawn busybox:1 --json --name limited --cpu 0.2 --mem 32 --disk 64m`,
    );
    const limits = await machine.run(`systemctl daemon-reload
      cd /sys/fs/cgroup/*/${JSON.parse(spawned).id}; cat cpu.max memory.max`);
    assert.deepEqual(limits.split("\n"), ["20000 100000", String(32 << 20)]);
    const hog = "dd if=/dev/zero of=/dev/null bs=64M count=1";
    await assert.rejects(machine.run(`hypercore exec limited ${hog}`), /ended with 137/);
    const fill = "dd if=/dev/zero of=/file bs=1M count=100 2>&1";
    assert.match(await machine.run(`hypercore exec limited ${fill} || true`), /No space left/);
    await machine.run("hypercore restart --grace 0 limited; hypercore exec limited rm /file");
    await machine.run("hypercore stop --grace 0 limited");
    await machine.run("while losetup --list | grep -q hypercore-disk; do sleep 1; done");
  },

  async "the guest book is deployed"(_machine, book) {
    await book.deploy();
    await book.signDuring(() => Promise.resolve());
    await book.check();
  },

  async "workloads outlive their agent, without complaints of systemd"(machine) {
    const before = await containerPids(machine);
    await withVisitors(machine, async () => {
      const proxy = await proxyPids(machine);
      await machine.run("systemctl restart hypercore; systemctl stop hypercore; systemctl start hypercore");
      // The second one ends all processes in the cgroup of the service.
      for (const kill of ["kill -9 $pid", "systemctl kill --signal KILL hypercore || true"]) {
        await machine.run(`pid=$(systemctl show --value -p MainPID hypercore); ${kill}
          while [ -e /proc/$pid ]; do sleep 1; done; systemctl start hypercore`);
      }
      assert.deepEqual(await proxyPids(machine), proxy);
    });
    await machine.page(8080);
    assert.deepEqual(await containerPids(machine), before);
    assert.doesNotMatch(await machine.run("journalctl -u hypercore"), /left-over process|remains running/);
  },

  async "NetworkManager leaves the interfaces of workloads alone"(machine) {
    await machine.run(`mkdir -p /etc/NetworkManager/conf.d
      printf '[device-lan]\\nmatch-device=interface-name:eth0\\nmanaged=0\\n' >/etc/NetworkManager/conf.d/lan.conf
      apt-get install --no-install-recommends network-manager; systemctl start NetworkManager; hypercore install
      hypercore spawn busybox:1 --name stubborn ${SMALL} -p 8082:8080 --stop-timeout 2s -- httpd -f -p 8080 -h /www`);
    await machine.page(8082);
    const devices = await machine.run("nmcli --terse --fields TYPE,STATE device");
    assert.deepEqual(
      new Set(devices.match(/^(ethernet|veth):.*/gm)?.map((line) => line.split(":")[1])),
      new Set(["unmanaged"]),
    );
  },

  async "a shutdown stops the workloads properly, and the boot starts them in order"(machine, book) {
    await machine.run(
      `hypercore spawn busybox:1 --name polite ${SMALL} --stop-signal SIGUSR1 --stop-timeout 60s \\
      --volume polite:/data -- sh -c '${POLITE}'`,
    );
    const before = await workloads(machine);
    await book.signDuring(() => shutDown(machine));
    await boot(machine, book);
    assert.equal(await machine.run("hypercore exec polite cat /data/signals"), "SIGUSR1");
    assert.match(await machine.run("hypercore logs polite"), /last words/);
    assert.match(
      await machine.run("hypercore logs guestbook/db"),
      /fast shutdown request[^]*system is shut down/,
    );
    const journal = await machine.run("journalctl -b -1 -u hypercore");
    const stopped = journal.split("\n").filter((line) => line.includes("workload stopped for the shutdown"));
    const turn = (name: string) => stopped.findIndex((line) => line.includes(before.get(name)!.id));
    assert.deepEqual([...before.keys()].filter((name) => turn(name) < 0), []);
    assert.ok(turn("guestbook/db.1") > Math.max(turn("guestbook/web.1"), turn("guestbook/web.2")), journal);
    await assertNoRestarts(machine, before);
  },

  async "a power cut loses no confirmed entry, and breaks no new image"(machine, book) {
    const before = await workloads(machine);
    await book.signDuring(async () => {
      await machine.run(`hypercore spawn fresh:1 --name fresh ${SMALL} -p 8083:8080`);
      await machine.control("cut");
    });
    await boot(machine, book);
    assert.equal(await machine.page(8083), "fresh\n");
    await assertNoRestarts(machine, before);
  },

  async "an upgrade stops no workload, and fails no request"(machine) {
    const before = await containerPids(machine);
    await withVisitors(machine, async () => {
      const [old] = await proxyPids(machine);
      await machine.run("hypercore upgrade --binary /opt/hypercore/hypercore-next");
      await machine.until("the old proxy has ended", async () => !(await proxyPids(machine)).includes(old));
    });
    assert.match(await machine.run("hypercore node info"), /-next/);
    await machine.page(8080);
    assert.deepEqual(await containerPids(machine), before);
  },

  async "a shutdown stops the workloads also while the agent is stopped"(machine, book) {
    await machine.run("hypercore exec polite rm /data/signals; systemctl stop hypercore");
    await shutDown(machine);
    await boot(machine, book);
    assert.equal(await machine.run("hypercore exec polite cat /data/signals"), "SIGUSR1");
  },

  async "install names the ports to open in ufw"(machine) {
    const advice = await machine.run(`apt-get install --no-install-recommends ufw >/dev/null
      ufw allow 22/tcp; ufw --force enable; hypercore install`);
    assert.match(advice, /ufw allow 7946/);
    await machine.run("ufw allow 8080/tcp");
    await machine.page(8080);
    await machine.run("ufw disable");
  },

  ...TUNNEL_STEPS,

  async "uninstall leaves only settings and data"(machine) {
    await machine.run(`hypercore remove guestbook
      for name in web stubborn polite fresh; do hypercore stop --grace 0 $name; done
      rm -r /etc/systemd/system/hypercore.service.d
      hypercore uninstall`);
    // The kernel's shared workers keep the name of their last job, which may have been the tunnel's.
    const state = await machine.run(`nft list ruleset; iptables-save; ip6tables-save
      ip address; ip route show table all; ip rule; ip netns
      cat /sys/kernel/security/apparmor/profiles /proc/mounts; ps -eo args | grep -v 'grep\\|uninstall\\|kworker/[0-9]'
      find /sys/fs/cgroup -type d; systemctl list-units --all
      find /etc /run /usr/local /var/cache ! -path /etc/default/hypercore`);
    assert.deepEqual(
      state.match(/.*(hypercore|vistara|192\.168\.127\.|\bhc-|\bveth\b|containerd-shim-runc).*/gi),
      null,
    );
  },

  ...MIRROR_STEPS,
};

Deno.test(`Hypercore works on Debian ${SUITE}`, async (t) => {
  await using registry = await startRegistry();
  await registry.push(await nginxImage(), "library/nginx:1");
  await registry.push(busyboxImage(), "library/busybox:1");
  await registry.push(busyboxImage({ text: "fresh\n" }), "library/fresh:1");
  await using machine = new Machine(SUITE);
  await machine.create([
    ...INSTALLED_PACKAGES,
    "curl",
    "network-manager",
    "ufw",
    ...vmPackages(SUITE),
    ...tunnelPackages(SUITE),
    ...MIRROR_PACKAGES,
  ]);
  await registry.serveOn(machine, REGISTRY);
  const book = new GuestBook(machine);
  for (const [name, step] of Object.entries(STEPS)) {
    if (!SELECTED.test(name)) continue;
    if (await t.step(name, (t) => step(machine, book, t))) continue;
    console.log(await machine.run("journalctl -u 'hypercore*' | tail -n 40").catch(String));
    break;
  }
});

/** Asserts that no request through the proxy fails during `action`. */
async function withVisitors(machine: Machine, action: () => Promise<void>): Promise<void> {
  await machine.run(`hypercore spawn busybox:1 --name visited ${SMALL} --ports 8084:8080`);
  const visit = () => machine.curl(8084, "-H", "Host: visited");
  await machine.until("the proxy serves the page", visit);
  let isOver = false;
  const visitor = async () => {
    for (; !isOver; await sleep(200)) assert.ok(await visit(), "a request has failed");
  };
  await Promise.all([visitor(), action().finally(() => isOver = true)]);
  await machine.run("hypercore stop --grace 0 visited");
}

async function proxyPids(machine: Machine): Promise<string[]> {
  return (await machine.run(`ps -o pid= -u ${PROXY_USER}`)).split(/\s+/);
}

async function shutDown(machine: Machine): Promise<void> {
  const beganMs = performance.now();
  await machine.control("off");
  console.log(`the shutdown took ${Math.round((performance.now() - beganMs) / 1000)} s`);
}

/** Boots the machine, and checks that nginx and the guest book return by themselves. */
async function boot(machine: Machine, book: GuestBook): Promise<void> {
  await machine.control("boot");
  await machine.page(8080);
  console.log(`the guest book has all ${await book.check()} confirmed entries`);
}

/** Asserts that all workloads run, and that none was restarted since `before`, as the guest book would be if it started before its database. */
async function assertNoRestarts(machine: Machine, before: Map<string, { restarts: number }>): Promise<void> {
  const all = await machine.until("all workloads run", async () => {
    const listed = [...(await workloads(machine)).values()];
    return listed.every(({ status }) => status === "running") ? listed : undefined;
  });
  assert.deepEqual(all.filter(({ name, restarts }) => restarts > (before.get(name)?.restarts ?? 0)), []);
}

async function workloads(machine: Machine) {
  const listed: { id: string; name: string; status: string; restarts: number }[] = JSON.parse(
    await machine.run("hypercore ps --json"),
  );
  return new Map(listed.map((workload) => [workload.name, workload]));
}

/** Returns the process ids of the workloads' main processes. */
async function containerPids(machine: Machine): Promise<string[]> {
  const files = "/run/hypercore/containerd/io.containerd.runtime.v2.task/*/*/init.pid";
  return (await machine.run(`for file in ${files}; do ps -o pid= -p "$(cat "$file")"; done`)).split(/\s+/);
}
