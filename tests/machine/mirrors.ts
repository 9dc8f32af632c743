import assert from "node:assert/strict";
import { DelayRelay } from "../support/delay_relay.ts";
import { busyboxImage } from "../support/images.ts";
import type { Machine } from "./machine.ts";
import { assertPath, assertRoundTrips, pathOf } from "./mirror_path.ts";
import { Notes, SERVICE, VOLUME } from "./notes.ts";
import { joinMirrorAndVoter } from "./outside_nodes.ts";

/** Packages that {@linkcode MIRROR_STEPS} install. */
export const MIRROR_PACKAGES = ["qemu-system-common", "qemu-utils"];

const IMAGE = "test/notes:1";
const COMPOSE = `
services:
  db: { image: "${IMAGE}", mem_limit: 32m, stop_grace_period: 2s, volumes: ["data:/data"] }
volumes:
  data: { x-hypercore: { copies: 2, min_copies: 1 } }
`;
/** A file that takes a third of the free space of the machine while the volume is created. */
const BALLAST = "/var/ballast";
/** What systemd and the kernel print when a shutdown waits in vain. */
const HANG =
  /.*(hypercore.*timed out|Syncing .* timed out|Waiting for process|blocked for more than|Failed unmounting .*hypercore).*/gi;

/** Each begins with the machine as the holder. Afterwards the copies must get in sync, and have all confirmed lines. */
const CASES: Record<string, (machine: Machine, notes: Notes, relay: DelayRelay) => Promise<void>> = {
  async "it has the data path of its QEMU, with that path's round trips"(machine, notes, relay) {
    await assertPath(machine, notes.mirror);
    await assertRoundTrips(machine, relay);
    await notes.addFiles();
  },

  async "it grows while its workload runs, by itself and on request"(machine, notes) {
    const startedAt = () => notes.sh("cut -d ' ' -f 22 /proc/1/stat"), before = await startedAt();
    const size = async () => {
      const [blocks, blockBytes, inodes] = (await notes.sh("stat -f -c '%b %S %c' /data")).split(" ").map(
        Number,
      );
      return { bytes: blocks * blockBytes, inodes };
    };
    const first = await size();
    await machine.run(`rm ${BALLAST}`);
    await machine.until("the volume has grown", async () => {
      const { bytes, inodes } = await size();
      return bytes > 1.2 * first.bytes && inodes > first.inodes;
    });
    await notes.mirror.ok("volume", "set", VOLUME, "--size", "8g");
    assert.ok((await size()).bytes > 7.5 * 2 ** 30);
    assert.equal(await startedAt(), before);
    // Zeroed inode tables alone would take more.
    for (const mib of await notes.copySizesMib()) assert.ok(mib < 100, `a copy takes ${mib} MiB`);
  },

  async "a deleted file gives its space back on the one-trip path"(machine, notes) {
    await notes.sh("dd if=/dev/urandom of=/data/large bs=1M count=32 conv=fsync");
    const before = await notes.copySizesMib();
    await notes.sh("rm /data/large; sync /data");
    if (pathOf(machine) !== "one-trip") return;
    await machine.until(
      "both copies have shrunk",
      async () => (await notes.copySizesMib()).every((mib, index) => mib < before[index] - 24),
    );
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

  async "it has its path again, and a move leaves no loop device"(machine, notes) {
    await assertPath(machine, notes.mirror);
    await notes.mirror.ok("move", SERVICE, "--to", "mirror");
    // The kernel's module creates the first eight devices itself.
    const left = "losetup --list; find /sys/block /dev -maxdepth 1 -name 'loop[0-9][0-9]*'";
    await machine.until("no loop device is left", async () => await machine.run(left) === "");
  },
};

/**
 * Steps with a mirrored volume. The other two nodes run outside of the machine, and end with them, so no step can follow. Commands run
 * there too, because each takes many seconds of the emulated CPU.
 */
export const MIRROR_STEPS = {
  async "a mirrored volume survives its machine"(machine: Machine, _book: unknown, t: Deno.TestContext) {
    await machine.run(`apt-get install --no-install-recommends ${MIRROR_PACKAGES.join(" ")}
      /opt/hypercore/hypercore install; systemctl start hypercore
      fallocate --length $(($(stat -f -c '%a * %S' /var) / 3)) ${BALLAST}`);
    await using nodes = new AsyncDisposableStack();
    const mirror = await joinMirrorAndVoter(machine, nodes);
    const relay = nodes.use(await DelayRelay.start(mirror.host, { client: machine.address }));
    const notes = new Notes(machine, mirror);
    await mirror.load(busyboxImage(), IMAGE);
    await Deno.writeTextFile(`${mirror.dir}/compose.yaml`, COMPOSE);
    await mirror.ok("deploy", "--yes", "-p", "notes", "-f", `${mirror.dir}/compose.yaml`);
    for (const [name, run] of Object.entries(CASES)) {
      const hasPassed = await t.step(name, async () => {
        if (await notes.holder() !== "vm") await mirror.ok("move", SERVICE, "--to", "vm");
        assert.equal(await notes.holder(), "vm");
        await notes.check();
        await run(machine, notes, relay);
        await notes.holder();
        await notes.check();
        assert.match(await mirror.ok("volume", "compare", VOLUME), /is equal/);
      });
      if (!hasPassed) return;
    }
    await t.step("a large volume stays sparse when it grows", () => growLargeVolume(notes));
  },
};

/** Creates a volume of the size from which file systems get another layout, and grows it on the machine. */
async function growLargeVolume(notes: Notes): Promise<void> {
  const { machine, mirror } = notes, volume = "large:/data:copies=2,min_copies=1,size=16g";
  await mirror.spawn(IMAGE, "--name", "large", "--cpu", "0.5", "--mem", "32", "--volume", volume);
  if (await notes.holder("large") !== "vm") await mirror.ok("move", "large", "--to", "vm");
  assert.equal(await notes.holder("large"), "vm");
  const before = await notes.copySizesMib();
  await mirror.ok("volume", "set", "large", "--size", "100g");
  const bytes = await mirror.ok("exec", "large", "sh", "-c", "echo $(($(stat -f -c '%b * %S' /data)))");
  assert.ok(Number(bytes) > 95 * 2 ** 30);
  assert.match(await machine.run("cat /proc/fs/ext4/loop*/options"), /noinit_itable/);
  // The new inode tables have 2,688 MiB.
  for (const [index, mib] of (await notes.copySizesMib()).entries()) {
    assert.ok(mib < before[index] + 100, `a copy has grown from ${before[index]} to ${mib} MiB`);
  }
  assert.match(await mirror.ok("volume", "compare", "large"), /is equal/);
}

/** Shuts the machine down, and asserts that this has not needed a timeout. */
async function shutDown(machine: Machine): Promise<void> {
  const screen = () => Deno.readTextFile(`${machine.env.VM_DIR}/${machine.env.VM_LAN}/console`);
  await machine.run("systemctl log-target kmsg; dmesg --console-level notice");
  const { length } = await screen();
  await machine.control("off");
  assert.deepEqual((await screen()).slice(length).match(HANG), null);
}
