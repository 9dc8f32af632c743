import assert from "node:assert/strict";
import { setTimeout } from "node:timers/promises";
import { LiveAgent } from "../e2e/live_agent.ts";
import { volumesOn } from "../e2e/mirrored_volumes.ts";
import { TestHost } from "../support/host.ts";
import { busyboxImage } from "../support/images.ts";
import type { Machine } from "./machine.ts";

/** Packages that {@linkcode MIRROR_STEPS} install. */
export const MIRROR_PACKAGES = ["qemu-system-common", "qemu-utils"];

const [IMAGE, SERVICE, VOLUME] = ["test/notes:1", "notes/db", "notes_data"];
const COMPOSE = `
services:
  db: { image: "${IMAGE}", mem_limit: 32m, stop_grace_period: 2s, volumes: ["data:/data"] }
volumes:
  data: { x-hypercore: { copies: 2, size: 64m } }
`;
/** What systemd and the kernel print when a shutdown waits in vain. */
const HANG =
  /.*(hypercore.*timed out|Syncing .* timed out|Waiting for process|blocked for more than|Failed unmounting .*hypercore).*/gi;

/** Each begins with the machine as the holder. Afterwards the copies must get in sync, and have all confirmed lines. */
const CASES: Record<string, (machine: Machine, notes: Notes) => Promise<void>> = {
  async "it grows while its workload runs"(machine, notes) {
    const startedAt = () => notes.sh("cut -d ' ' -f 22 /proc/1/stat"), before = await startedAt();
    await machine.run(`hypercore volume set ${VOLUME} --size 256m`);
    assert.ok(Number(await notes.sh("echo $(($(stat -f -c '%b * %S' /data)))")) > 200 << 20);
    assert.equal(await startedAt(), before);
  },

  async "the holder reboots"(machine, notes) {
    await notes.writeDuring(() => shutDown(machine));
    await notes.check();
    await machine.control("boot");
  },

  async "the holder loses its power, and then the mirror"(machine, notes) {
    for (let cut = 0; cut < 2; cut++) {
      await notes.writeDuring(() => machine.control("cut"));
      await notes.check();
      await machine.control("boot");
      assert.equal(await notes.holder(), "mirror");
    }
  },

  async "the holder shuts down without its agent, while writes wait"(machine, notes) {
    await notes.sh(
      "setsid sh -c 'while sleep 1; do date | dd of=/data/busy conv=fsync; done' >/dev/null 2>&1 &",
    );
    await machine.run("systemctl stop hypercore");
    await notes.mirror.host.endStorageDaemons();
    await machine.run("until grep -q '[1-9]' /sys/block/loop*/inflight; do sleep 1; done");
    await shutDown(machine);
    await machine.control("boot");
  },
};

/** Steps with a mirrored volume. The other two nodes run outside of the machine, and end with them, so no step can follow. */
export const MIRROR_STEPS = {
  async "a mirrored volume survives its machine"(machine: Machine, _book: unknown, t: Deno.TestContext) {
    await machine.run(`apt-get install --no-install-recommends ${MIRROR_PACKAGES.join(" ")}
      /opt/hypercore/hypercore install; systemctl start hypercore`);
    await using nodes = new AsyncDisposableStack();
    const mirror = await join(machine, nodes, { name: "mirror", net: 1, flags: [] });
    await join(machine, nodes, { name: "voter", net: 2, flags: ["--tag", "copies=no"] });
    const notes = new Notes(machine, mirror);
    await notes.deploy();
    for (const [name, run] of Object.entries(CASES)) {
      const hasPassed = await t.step(name, async () => {
        if (await notes.holder() !== "vm") await machine.run(`hypercore move ${SERVICE} --to vm`);
        assert.equal(await notes.holder(), "vm");
        await notes.check();
        await run(machine, notes);
        await notes.holder();
        await notes.check();
        assert.match(await mirror.ok("volume", "compare", VOLUME), /is equal/);
      });
      if (!hasPassed) break;
    }
  },
};

/** A service with a mirrored volume, and the lines that it has synced to it. */
class Notes {
  readonly #confirmed: string[] = [];
  #sent = 0;

  constructor(readonly machine: Machine, readonly mirror: LiveAgent) {}

  async deploy(): Promise<void> {
    const { mirror } = this;
    await mirror.load(busyboxImage(), IMAGE);
    await Deno.writeTextFile(`${mirror.dir}/compose.yaml`, COMPOSE);
    await mirror.ok("deploy", "--yes", "-p", "notes", "-f", `${mirror.dir}/compose.yaml`);
  }

  sh(script: string): Promise<string> {
    return this.mirror.ok("exec", SERVICE, "sh", "-c", script);
  }

  /** Waits until both copies are in sync, and returns the name of the holder. */
  holder(): Promise<string> {
    return this.machine.until("both copies are in sync", async () => {
      const { node, problem, copies = [] } = (await volumesOn(this.mirror)).find(({ name }) =>
        name === VOLUME
      ) ?? {};
      return !problem && copies.filter(({ state }) => state === "in sync").length === 2 ? node : undefined;
    });
  }

  /** Adds lines before and during a fault. */
  async writeDuring(fault: () => Promise<unknown>): Promise<void> {
    let isOver = false;
    const keepWriting = async () => {
      while (!isOver) if (!await this.#write()) await setTimeout(1_000);
    };
    await Promise.all([keepWriting(), this.check().then(fault).finally(() => isOver = true)]);
  }

  /** Waits until another line is confirmed, and asserts that none is missing. */
  async check(): Promise<void> {
    await this.machine.until("a line is confirmed", () => this.#write());
    const confirmed = [...this.#confirmed], stored = await this.sh("cat /data/lines");
    assert.deepEqual(confirmed.filter((line) => !stored.includes(`${line}\n`)), []);
  }

  async #write(): Promise<boolean> {
    const line = `line-${++this.#sent}`, script = `echo ${line} | dd conv=fsync >>/data/lines`;
    const { code } = await this.mirror.cli(["exec", SERVICE, "sh", "-c", script]);
    if (code === 0) this.#confirmed.push(line);
    return code === 0;
  }
}

/** Starts a node in the network 10.79.`net`.0/24 behind the machine's router. `nodes` owns it. */
async function join(
  machine: Machine,
  nodes: AsyncDisposableStack,
  { name, net, flags }: { name: string; net: number; flags: string[] },
): Promise<LiveAgent> {
  const host = nodes.use(await TestHost.create({ ownMounts: true }));
  const [router, address] = [`10.79.${net}.1`, `10.79.${net}.2`];
  await machine.control(
    "outside",
    "sh",
    "-ec",
    `sysctl -qw net.ipv4.ip_forward=1
    ip link add node${net} up type veth peer name eth0 netns ${host.name}; ip address add ${router}/24 dev node${net}`,
  );
  await host.run(
    "sh",
    "-ec",
    `ip link set eth0 up; ip address add ${address}/24 dev eth0; ip route add default via ${router}`,
  );
  const token = JSON.parse(await machine.run("hypercore join-token create --json"));
  const joining = ["--cluster-bind-addr", `${address}:7946`, "--join", token.join];
  return nodes.use(await LiveAgent.start({ host, name, flags: [...flags, ...joining] }));
}

/** Shuts the machine down, and asserts that this has not needed a timeout. */
async function shutDown(machine: Machine): Promise<void> {
  const screen = () => Deno.readTextFile(`${machine.env.VM_DIR}/${machine.suite}/console`);
  await machine.run("systemctl log-target kmsg; dmesg --console-level notice");
  const { length } = await screen();
  await machine.control("off");
  assert.deepEqual((await screen()).slice(length).match(HANG), null);
}
