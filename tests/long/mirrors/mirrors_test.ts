/** What operators do with mirrored volumes, on three real agents: `make test-long NAME=mirrors`. */
import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { amend } from "../../../agent/storage/mirrors/core/steps.ts";
import { copiesOf } from "../../../agent/storage/volumes/core/mirroring.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { TRAILER_BYTES } from "../../../runtime/mirror/contract.ts";
import { QemuBlockStore } from "../../../runtime/mirror/mod.ts";
import { raiseError } from "../../../runtime/mirror/testing/qemu_nodes.ts";
import { startNodes } from "../../cluster/nodes.ts";
import { Browser } from "../../support/browser.ts";
import { vmFlags } from "../../support/guest_kernel.ts";
import { busyboxImage } from "../../support/images.ts";
import { makeStateDir } from "../../support/state_dir.ts";
import { until } from "../../support/until.ts";
import { fakeSystemd } from "../../e2e/support/fake_systemd.ts";
import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { hasFailedInGossip, listOn, LiveCluster, step } from "../../e2e/support/live_cluster.ts";
import { untilInSync, volumesOn } from "../../e2e/support/mirrored_volumes.ts";

const IMAGE = "test/notes:1";
/** Covers the volume that the image declares, for tests that damage the only disk image or loop device of a node. */
const ONE_VOLUME = ["--tmpfs", "/declared"];
const NAME = "app_data";
/** Two services that share a volume. Their image declares another one. */
const COMPOSE = `
x-service: &service
  image: ${IMAGE}
  mem_limit: 32m
  cpus: 0.1
  volumes: ["data:/data"]
services: { a: *service, b: *service }
volumes: { data: {} }
`;
/** Fails once after the file `crash` was created. */
const SCRIPT = `if rm /data/crash; then exit 1; fi; trap exit TERM; sleep 1000000 & wait`;

/** A cluster, and lines that a workload has synced to its volume. */
class Scene {
  #lines = "from the image\n";
  via: LiveAgent;

  constructor(readonly cluster: LiveCluster, readonly names: { workload: string; volume: string }) {
    [this.via] = cluster.agents;
  }

  static async start(more: readonly string[] = []): Promise<LiveCluster> {
    await using stack = new AsyncDisposableStack();
    const flags = ["--profile", "lan", "--respawn-on-node-failure", ...more];
    const cluster = stack.use(await LiveCluster.start(3, { flags, isUrgent: true }));
    const image = await busyboxImage({
      layers: [{ "data/lines": { content: "from the image\n" } }],
      config: { Entrypoint: ["sh", "-c", SCRIPT], Cmd: [], Volumes: { "/declared": {} } },
    });
    for (const agent of cluster.agents) await agent.load(image, IMAGE);
    stack.move();
    return cluster;
  }

  /** Runs a step, after which the workload has all lines and can add one. */
  step(t: Deno.TestContext, name: string, take: () => Promise<unknown>): Promise<void> {
    return step(t, name, async () => {
      try {
        await take();
      } catch (cause) {
        throw new Error(await this.cluster.logs(), { cause });
      }
      await this.cluster.until("it has all lines", async () => {
        return (await this.via.cli(["exec", this.names.workload, "cat", "/data/lines"])).out === this.#lines;
      });
      await this.sh(`echo "${name}" | dd of=/data/lines bs=1 seek=${this.#lines.length} conv=fsync`);
      this.#lines += `${name}\n`;
    });
  }

  sh(script: string): Promise<string> {
    return this.via.ok("exec", this.names.workload, "sh", "-c", script);
  }

  set(...flags: string[]): Promise<string> {
    return this.via.ok("volume", "set", this.names.volume, ...flags);
  }

  inSync(count: number, name = this.names.volume): Promise<LiveAgent[]> {
    return untilInSync(this.cluster, { name, count, via: this.via });
  }

  /** Waits until a copy is set aside, and removes it. */
  async removeDiverged(): Promise<void> {
    const find = async () => (await this.via.ok("volume", "list")).match(/^\S+-diverged-[\d-]+/m)?.[0];
    await this.cluster.until("a copy is set aside", async () => await find() !== undefined);
    await this.via.ok("volume", "remove", (await find())!);
  }

  untilNoFiles(): Promise<void> {
    return this.cluster.until("no copy is left", () => this.cluster.agents.flatMap(filesOf).length === 0);
  }
}

function filesOf({ dataDir }: { dataDir: string }): string[] {
  const dir = `${dataDir}/volumes/.mirrors`;
  return existsSync(dir) ? readdirSync(dir).map((name) => `${dir}/${name}`) : [];
}

async function damage(path: string): Promise<void> {
  using file = await Deno.open(path, { write: true });
  await file.seek(-TRAILER_BYTES - 1, Deno.SeekMode.End);
  await file.write(Uint8Array.of(1));
}

Deno.test("a volume is converted, grown, moved, repaired and converted back", async (t) => {
  await using cluster = await Scene.start();
  const scene = new Scene(cluster, { workload: "notes", volume: "notes" }), [n1] = cluster.agents;
  const spawn = ["spawn", "--json", "--image-ref", IMAGE, "--mem", "64", "--name", "notes", "--volume"];
  const { id } = JSON.parse(await n1.ok(...spawn, "notes:/data"));
  await scene.step(t, "a size below the data changes nothing", async () => {
    await scene.sh("dd if=/dev/urandom of=/data/big bs=1M count=20");
    await assert.rejects(scene.set("--copies", "2", "--size", "16m"), /of data do not fit into 16.0 MiB/);
    assert.deepEqual(cluster.agents.flatMap(filesOf), []);
  });
  await scene.step(
    t,
    "it is converted while in use",
    () => scene.set("--copies", "2", "--min-copies", "1", "--size", "64m"),
  );
  await scene.step(t, "it grows", async () => {
    await assert.rejects(scene.set("--size", "32m"), /can only grow/);
    await scene.set("--size", "256m");
  });
  await scene.step(t, "restarts of the agents end no workload", async () => {
    await scene.sh("dd if=/dev/zero of=/data/big bs=1M count=80 conv=fsync");
    const [primary, mirror] = await scene.inSync(2), [pid] = primary.workloadPids(id);
    for (const agent of [primary, mirror]) {
      await agent.end("SIGTERM");
      await agent.run();
      await cluster.isWhole();
    }
    await scene.inSync(2);
    assert(primary.workloadPids(id).includes(pid));
    assert.match(await primary.metrics(), /hypercore_volume_copy_in_sync\{volume="notes",copy="n\d".*\} 1/);
    const [{ outcome, maxLossSeconds }] = JSON.parse((await n1.cli(["check", id, "--json"])).out).findings;
    assert.deepEqual([outcome, maxLossSeconds], ["returns", undefined]);
  });
  await scene.step(t, "a failed move switches back", async () => {
    const [primary, mirror] = await scene.inSync(2);
    await scene.sh("touch /data/crash");
    await assert.rejects(n1.ok("move", id, "--to", mirror.name), /exit code 1/);
    assert.equal((await scene.inSync(2))[0].name, primary.name);
  });
  await scene.step(t, "it moves to a node without a copy", async () => {
    const having = await scene.inSync(2), third = cluster.agents.find((agent) => !having.includes(agent))!;
    await n1.ok("move", id, "--to", third.name, "--min-uptime", "1s");
    await scene.set("--copies", "3");
    assert.equal((await scene.inSync(3))[0].name, third.name);
  });
  await scene.step(t, "two copies outvote a damaged one", async () => {
    const [, mirror] = await scene.inSync(3);
    // The other file belongs to the empty volume that the image declares.
    await damage(filesOf(mirror).sort((a, b) => Deno.statSync(b).blocks! - Deno.statSync(a).blocks!)[0]);
    assert.match((await n1.cli(["volume", "compare", "notes"])).out, RegExp(`${mirror.name} differs in 1 `));
    await scene.inSync(3);
    await n1.ok("volume", "compare", "notes");
    await scene.removeDiverged();
  });
  await scene.step(t, "it restarts after the death of its daemons", async () => {
    const [primary] = await scene.inSync(3), [pid] = primary.workloadPids(id);
    await primary.host.endStorageDaemons();
    await cluster.until("its process has ended", () => !primary.workloadPids(id).includes(pid));
    await scene.inSync(3);
  });
  await scene.step(t, "it becomes a directory again", async () => {
    await scene.sh("rm /data/big");
    await scene.set("--copies", "1");
    await scene.untilNoFiles();
  });
  await scene.step(t, "it is exported, removed and imported", async () => {
    await n1.ok("stop", id);
    await scene.set("--copies", "2");
    const stdin = await n1.ok("volume", "export", "notes");
    await n1.ok("volume", "remove", "notes");
    await scene.untilNoFiles();
    assert.equal((await n1.cli(["volume", "import", "notes"], { stdin })).code, 0);
    await n1.ok(...spawn, "notes:/data:copies=2,min_copies=1");
    await scene.inSync(2);
  });
  await scene.step(t, "the last node continues with its copy", async () => {
    [, scene.via] = await scene.inSync(2);
    const lost = cluster.agents.filter((agent) => agent !== scene.via);
    await Promise.all(lost.map((agent) => agent.killMachine()));
    for (const { name } of lost) {
      await cluster.until(`${name} has failed`, () => hasFailedInGossip(scene.via, name));
    }
    assert.match(
      await scene.via.ok("node", "lost", "--yes", ...lost.map(({ name }) => name)),
      /continues with its copy/,
    );
  });
});

Deno.test("a volume outlasts an interrupted growth, errors, and a slow move", async (t) => {
  await using stack = new AsyncDisposableStack();
  await using cluster = await Scene.start();
  const scene = new Scene(cluster, { workload: "notes", volume: "notes" }), [n1] = cluster.agents;
  const script = `trap 'cp /data/early /data/late; exit' TERM; sleep 1000000 & wait`;
  const flags = ["--mem", "512", "--name", "notes", "--volume", "notes:/data:copies=2,min_copies=1,size=32m"];
  await n1.ok(
    "spawn",
    "--image-ref",
    IMAGE,
    ...ONE_VOLUME,
    ...flags,
    "--entrypoint",
    "sh",
    "--",
    "-c",
    script,
  );
  await scene.step(t, "a full volume grows at the second attempt", async () => {
    await assert.rejects(scene.sh("dd if=/dev/zero of=/data/big bs=4k"), /No space/);
    const [primary, mirror] = await scene.inSync(2);
    scene.via = primary;
    await mirror.end("SIGTERM");
    await assert.rejects(scene.set("--size", "256m"), /keeps trying/);
    await mirror.run();
    await cluster.isWhole();
    await scene.set("--size", "256m");
  });
  await scene.step(t, "a file system that has turned read-only continues on a mirror", async () => {
    assert(Number(await scene.sh("stat -f -c %b /data")) * 4_096 > 200 << 20);
    const [primary] = await scene.inSync(2);
    await raiseError(primary.stateDir);
    await cluster.until(
      "it is writable",
      async () => (await n1.cli(["exec", "notes", "touch", "/data/new"])).code === 0,
    );
    assert.match(await Deno.readTextFile(primary.logFile), /has turned read-only/);
    const [successor, mirror] = await scene.inSync(2);
    assert.notEqual(successor.name, primary.name);
    await scene.removeDiverged();
    // The hand-over is a move, which excludes others during its minimum uptime.
    await cluster.until(
      "it can move again",
      async () => (await n1.cli(["move", "notes", "--to", mirror.name, "--min-uptime", "1s"])).code === 0,
    );
  });
  await scene.step(t, "a move keeps the unsynced files from before and during the stop", async () => {
    const [primary, mirror] = await scene.inSync(2);
    // Each file takes longer than a flush may go without progress.
    await primary.host.run(
      "tc",
      ..."qdisc add dev lan0 root tbf rate 10mbit burst 256k latency 20ms".split(" "),
    );
    const sum = await scene.sh("head -c 42000000 /dev/urandom | tee /data/early | md5sum");
    const { code, err } = await n1.cli(["move", "notes", "--to", mirror.name, "--min-uptime", "1s"], {
      deadlineMs: 600_000,
    });
    assert.equal(code, 0, err);
    for (const name of ["early", "late"]) assert.equal(await scene.sh(`md5sum </data/${name}`), sum);
    await primary.host.run("tc", "qdisc", "del", "dev", "lan0", "root");
  });
  const setSystemStates = await Promise.all(cluster.agents.map((agent) => fakeSystemd(agent, stack)));
  await scene.step(t, "a damaged file system is reported until its files are copied", async () => {
    const [primary] = await scene.inSync(2);
    scene.via = primary;
    await scene.sh("rm /data/early /data/late; sync -f /data");
    // All agents, because the others would take over.
    await Promise.all(cluster.agents.map((agent) => agent.end("SIGTERM")));
    await primary.host.endStorageDaemons();
    for (const image of cluster.agents.flatMap(filesOf)) {
      await primary.host.run("e2fsck", "-p", "-E", "journal_only", image);
      for (const request of ["unlink data/big", "ssv state 3"]) {
        await primary.host.run("debugfs", "-w", "-R", request, image);
      }
    }
    await Promise.all(cluster.agents.map((agent) => agent.run()));
    await cluster.until("check warns", async () => /mounted read-only/.test((await n1.cli(["check"])).out));
    await assert.rejects(scene.set("--size", "1g"), /is damaged/);
    for (const copies of ["1", "2"]) await scene.set("--copies", copies);
    assert.doesNotMatch(await primary.ok("volume", "list"), /damaged/);
  });
  await step(t, "a shutdown that cannot flush ends, and says that it has used force", async () => {
    // The mirror may have taken over after the crash.
    const [primary] = await scene.inSync(2);
    const { length } = await Deno.readTextFile(primary.logFile);
    await scene.sh("echo unsynced >/data/last");
    await Promise.all(
      cluster.agents.filter((agent) => agent !== primary).map((agent) => agent.killMachine()),
    );
    await setSystemStates[cluster.agents.indexOf(primary)]("stopping");
    assert.equal(await primary.end("SIGTERM"), 0);
    assert.match((await Deno.readTextFile(primary.logFile)).slice(length), /is unmounted by force/);
  });
});

Deno.test("a restore writes new images beside the services, and renames the old", async (t) => {
  await using cluster = await Scene.start();
  const scene = new Scene(cluster, { workload: "app/a", volume: NAME }), [n1] = cluster.agents;
  await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
  await n1.ok(
    "deploy",
    "--yes",
    "-p",
    "app",
    "-f",
    `${n1.dir}/compose.yaml`,
    "--copies",
    "2",
    "--min-copies",
    "1",
  );
  await n1.ok("volume", "set", NAME, "--min-copies", "2");
  const [primary, mirror] = await scene.inSync(2, NAME), dir = `${primary.dataDir}/volumes`;
  const inodes = () => filesOf(primary).map((path) => Deno.statSync(path).ino);
  const isFilling = () => Deno.readTextFileSync(`/proc/${primary.pid}/mountinfo`).includes(`${dir}/.re`);
  await scene.sh(
    "cd /data; dd if=/dev/urandom of=big bs=1M count=128; md5sum big >sum; chown 7 .; chmod 750 .",
  );

  await scene.step(t, "a killed agent leaves the data as it is, and nothing else", async () => {
    await n1.ok("backup", "app");
    const interrupted = mirror.cli(["backup", "restore", "app"]);
    await cluster.until("a new image is mounted", isFilling);
    await primary.end("SIGKILL");
    assert.equal((await interrupted).code, 1);
    await primary.run();
    await cluster.isWhole();
    await cluster.until("nothing is left", () => !readdirSync(dir).some((name) => name.startsWith(".re")));
    assert(!isFilling());
  });
  await scene.step(t, "the mirrors are equal, and the old image is a volume", async () => {
    await n1.ok("backup", "app");
    await scene.sh("echo later >>/data/lines; rm /data/big");
    const before = inodes(), oldMirrors = filesOf(mirror);
    const { volumes } = JSON.parse(await n1.ok("backup", "restore", "app", "--json"));
    await scene.sh("cd /data && md5sum -c sum && [ $(stat -c %u:%a .) = 7:750 ]");
    await n1.ok("volume", "compare", NAME);
    assert(new Set(before).isSubsetOf(new Set(inodes())));
    const { keptAs } = volumes.find(({ name }: { name: string }) => name === NAME);
    await n1.spawn(IMAGE, "--name", "undo", "--mem", "32", "--cpu", "0.1", "--volume", `${keptAs}:/data`);
    assert.match(await n1.ok("exec", "undo", "cat", "/data/lines"), /later/);
    await cluster.until("the old mirrors are deleted", () => !oldMirrors.some(existsSync));
  });
});

Deno.test("a group of mirrored volumes is updated, restored, drained and failed over", async (t) => {
  await using cluster = await Scene.start();
  const scene = new Scene(cluster, { workload: "app/a", volume: NAME }), [n1] = cluster.agents;
  await Deno.writeTextFile(`${n1.dir}/compose.yaml`, COMPOSE);
  const deploy = (...flags: string[]) =>
    n1.ok("deploy", "--yes", "-p", "app", "-f", `${n1.dir}/compose.yaml`, ...flags);
  let names: string[] = [];
  const allInSync = async (count: number) => {
    const all = await Promise.all(names.map((name) => scene.inSync(count, name)));
    assert.equal(new Set(all.flat()).size, count);
    return all[0];
  };
  await scene.step(t, "new volumes get the default of the cluster", async () => {
    await n1.ok("volume", "default", "--copies", "2", "--min-copies", "1");
    await deploy();
    names = (await volumesOn(n1)).map(({ name }) => name);
    assert.equal(names.length, 3);
    await allInSync(2);
  });
  await scene.step(t, "a restore goes back, and is mirrored again", async () => {
    await n1.ok("backup", "app");
    await scene.sh("echo later >>/data/lines");
    await n1.ok("backup", "restore", "app");
    await allInSync(2);
  });
  await scene.step(t, "a drain switches the group", async () => {
    const [primary, mirror] = await allInSync(2);
    // The restore has kept the former data as volumes without a workload.
    const unused = (await volumesOn(n1)).map(({ name }) => name).filter((name) => !names.includes(name));
    const { code, out } = await n1.cli(["node", "drain", primary.name, "--min-uptime", "1s", "--json"]);
    assert.deepEqual([code, out.match(/[^"]+(?=","step":"failed")/g)?.sort()], [1, unused.sort()]);
    for (const name of unused) await n1.ok("volume", "remove", name);
    await n1.ok("node", "drain", primary.name);
    await n1.ok("node", "uncordon", primary.name);
    assert.equal((await allInSync(2))[0].name, mirror.name);
    assert.doesNotMatch(await Deno.readTextFile(primary.logFile), /waits for its volumes.*is on node/);
  });
  await scene.step(t, "deploy changes the number of copies", async () => {
    await deploy("--copies", "3");
    await allInSync(3);
  });
  await scene.step(t, "the group leaves a node that is cut off", async () => {
    const [primary, ...mirrors] = await allInSync(3),
      at = (agent: LiveAgent) => cluster.agents.indexOf(agent);
    [scene.via] = mirrors;
    await cluster.lan.cut([at(primary)], mirrors.map(at));
    await cluster.until("both run elsewhere", async () => {
      return (await listOn(scene.via)).filter(({ node, status }) =>
        node !== primary.name && status === "running"
      ).length === 2;
    });
    await cluster.lan.heal();
    await allInSync(3);
  });
  await scene.step(
    t,
    "the fence ends the group on a node that is cut off while its agent hangs",
    async () => {
      const [primary, ...mirrors] = await allInSync(3);
      const ids = (await listOn(primary)).map(({ id }) => id);
      const runningOn = (agent: LiveAgent) => ids.filter((id) => agent.workloadPids(id).length > 0);
      const at = (agent: LiveAgent) => cluster.agents.indexOf(agent);
      [scene.via] = mirrors;
      assert.deepEqual(runningOn(primary), ids);
      await cluster.lan.cut([at(primary)], mirrors.map(at));
      primary.signal("SIGSTOP");
      try {
        await cluster.until("the fence has ended both", () => runningOn(primary).length === 0);
        await cluster.until("both run elsewhere", () => mirrors.flatMap(runningOn).length === ids.length);
      } finally {
        primary.signal("SIGCONT");
        await cluster.lan.heal();
      }
      await allInSync(3);
    },
  );
  await scene.step(t, "a revoked node loses its copies", async () => {
    const [primary, revoked] = await allInSync(3);
    scene.via = primary;
    await primary.ok("node", "revoke", revoked.name);
    await cluster.until("two are listed", async () => {
      return (await volumesOn(primary)).every(({ copies = [] }) => copies.length < 3);
    });
  });
});

Deno.test("operators see what a mirrored volume lacks, and a shutdown is a switch", async (t) => {
  await using stack = new AsyncDisposableStack();
  await using cluster = await Scene.start();
  const scene = new Scene(cluster, { workload: "notes", volume: "notes" }), [n1, n2, n3] = cluster.agents;
  const setSystemState = await fakeSystemd(n2, stack);
  await n1.host.run("mount", "--bind", "-o", "nodev", "/dev/fuse", "/dev/fuse");
  await n2.end("SIGTERM");
  const disk = `${n2.dataDir}/volumes`;
  await n2.host.run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=500m", "tmpfs", disk);
  await n2.run();
  await cluster.isWhole();
  const prints = (args: string[], text: RegExp) =>
    cluster.until(`${args.join(" ")} prints ${text}`, async () => text.test((await n1.cli(args)).out));
  const logOf = (agent: LiveAgent) => Deno.readTextFileSync(agent.logFile);
  const notes = (agent: LiveAgent, text: RegExp) =>
    cluster.until(`${agent.name} has the event ${text}`, () => text.test(logOf(agent)));
  await scene.step(t, "a node without FUSE says so, and gets no copy", async () => {
    const spawn = (copies: number) =>
      n1.spawn(
        "--image-ref",
        IMAGE,
        "--mem",
        "64",
        "--name",
        "notes",
        "--volume",
        `notes:/data:copies=${copies},min_copies=1,size=32m`,
      );
    await assert.rejects(spawn(3), /\/dev\/fuse is unusable.*modprobe fuse/);
    assert.deepEqual(await volumesOn(n1), []);
    await spawn(2);
    if ((await scene.inSync(2))[0] !== n2) await n1.ok("move", "notes", "--min-uptime", "1s");
    assert.deepEqual((await scene.inSync(2)).map(({ name }) => name), ["n2", "n3"]);
  });
  await scene.step(t, "a nearly full volume is reported until it has grown", async () => {
    await scene.sh("dd if=/dev/zero of=/data/big bs=4k count=$(($(stat -f -c %a /data) - 256)) conv=fsync");
    await prints(["volume", "list"], /notes: it is nearly full/);
    await prints(["check"], /Volume notes is nearly full/);
    await notes(n1, /it is nearly full/);
    await scene.set("--size", "64m");
    await prints(["volume", "list"], /^(?![^]*nearly full)NAME/);
  });
  await scene.step(t, "a nearly full disk of copies is reported", async () => {
    await notes(n2, /copies of volumes has only/);
    await n2.host.run(
      "sh",
      "-c",
      'fallocate -l $(($(stat -f -c "%a * %S" "$0") - (45 << 20))) "$0/.filler"',
      disk,
    );
    await prints(["check"], /Node n2 .* disk space: \d % of its disk is free/);
    await n2.host.run("rm", `${disk}/.filler`);
  });
  await scene.step(t, "a shutdown is a switch, which the dashboard shows", async () => {
    await using browser = await Browser.start((...command) => n1.host.spawn(...command));
    const page = await browser.open((await n1.ok("dashboard")).trim());
    await page.click("Volumes");
    await page.sees(/n[23] in sync\s+n[23] in sync/);
    await setSystemState("stopping");
    assert.equal(await n2.end("SIGTERM"), 0);
    assert.match(logOf(n2), /workload handed over.* node=n3/);
    assert.doesNotMatch(logOf(n3), /rescheduled id=/);
    await page.sees(/n2 missing/);
    await notes(n1, /on node \\"n2\\" is no longer in sync/);
    await setSystemState("running");
    await n2.run();
    await page.sees(/n2 in sync/);
  });
});

Deno.test("a volume without a size follows the room on its disks, and fills none", async (t) => {
  await using cluster = await Scene.start(["--disk-reserve", "25"]);
  const scene = new Scene(cluster, { workload: "notes", volume: "notes" }), [n1] = cluster.agents;
  const onDisk = async ({ host, dataDir }: LiveAgent, script: string) =>
    (await host.run("sh", "-c", script, `${dataDir}/volumes`)).stdout;
  /** Gives a node's disk 1 GiB, of which this much is free. The reserve is 256 MiB. */
  const leave = (agent: LiveAgent, mib: number) =>
    onDisk(
      agent,
      `cd "$0"; rm -f .filler; fallocate -l $(($(stat -f -c "%a * %S" .) - (${mib} << 20))) .filler`,
    );
  const freeMib = async (agent: LiveAgent) => Number(await onDisk(agent, 'stat -f -c %a "$0"')) / 256;
  const write = (name: string, mib: number) =>
    scene.sh(`yes | head -c ${mib << 20} >/data/${name} && sync /data/${name}`);
  const lists = (text: RegExp) =>
    cluster.until(`volume list prints ${text}`, async () => text.test(await scene.via.ok("volume", "list")));
  for (const agent of cluster.agents) {
    await onDisk(agent, 'mount --mkdir -t tmpfs -o size=1g tmpfs "$0"');
    await leave(agent, agent === n1 ? 900 : 320);
  }
  await scene.step(t, "it is full before the disk of its mirror, and files can be deleted", async () => {
    await n1.spawn(
      "--image-ref",
      IMAGE,
      ...ONE_VOLUME,
      "--mem",
      "256",
      "--name",
      "notes",
      "--node",
      "n1",
      "--volume",
      "notes:/data:copies=2,min_copies=1",
    );
    await write("small", 1);
    await assert.rejects(scene.sh("yes | dd of=/data/big bs=64k"), /No space/);
    await scene.sh("rm /data/small; sync -f /data");
    await lists(/grows by itself[^]*it is nearly full; it grows when/);
    assert.ok(await freeMib((await scene.inSync(2))[1]) >= 256);
  });
  const [, mirror] = await scene.inSync(2);
  await scene.step(t, "it grows when that disk has room", async () => {
    await leave(mirror, 900);
    await lists(/^(?![^]*nearly full)NAME/);
  });
  await scene.step(t, "a mirror without an agent stops before its disk is full, and stays out", async () => {
    await leave(mirror, 160);
    await mirror.end("SIGTERM");
    await write("more", 200);
    assert.ok(await freeMib(mirror) > 0);
    await mirror.run();
    await lists(/its disk is too full for its copy/);
  });
  await scene.step(t, "it returns when its data fits", async () => {
    await leave(mirror, 600);
    await scene.inSync(2);
    await n1.ok("volume", "compare", "notes");
  });
  await scene.step(t, "a size becomes its limit", async () => {
    await assert.rejects(scene.set("--size", "100m"), /do not fit/);
    await scene.sh("rm /data/more; sync -f /data");
    await scene.set("--size", "100m");
    await assert.rejects(scene.sh("dd if=/dev/zero of=/data/more bs=1M count=60"), /No space/);
    await scene.sh("rm /data/more");
  });
  const third = cluster.agents.find((agent) => agent !== n1 && agent !== mirror)!;
  const dispute = async () => {
    const offset = `$(($(stat -c %s "$1") - ${TRAILER_BYTES + 1}))`;
    await onDisk(mirror, `set -- "$0"/.mirrors/*; printf x | dd of="$1" bs=1 seek=${offset} conv=notrunc`);
    assert.match((await n1.cli(["volume", "compare", "notes"])).out, /differs in 1 /);
  };
  await scene.step(t, "the removal of a diverged copy makes room for a new one", async () => {
    await dispute();
    for (const agent of [mirror, third]) await leave(agent, 280);
    await mirror.end("SIGTERM");
    await mirror.host.endStorageDaemons();
    await write("small", 1);
    await mirror.run();
    await cluster.until(
      "check asks for a decision",
      async () => /needs free space, so choose.*volume remove/.test((await n1.cli(["check", "--json"])).out),
    );
    await lists(/too few other nodes can store a copy/);
    await scene.removeDiverged();
    await scene.inSync(2);
  });
  await scene.step(t, "a disputed copy outlasts --copies 1 and the removal of its node", async () => {
    await leave(third, 900);
    await dispute();
    await scene.set("--copies", "1", "--no-snapshots");
    await n1.ok("node", "remove", mirror.name, "--yes");
    const script = `find "$0" -name ext4.img -exec tail -c ${TRAILER_BYTES + 1} {} + | head -c 1`;
    assert.equal(await onDisk(n1, script) + await onDisk(third, script), "x");
  });
});

Deno.test("copies go to different zones, and are compared after a week", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await makeStateDir("hc-copies-"), (dir) => Deno.remove(dir, { recursive: true }));
  const blocks = stack.use(new QemuBlockStore({ stateDir: dir, log: silentLog }));
  const { nodes, nodes: [first] } = stack.use(
    await startNodes(["a1", "a2", "a3", "b1"], (name) => ({
      cluster: { profile: "lan", tags: { zone: name[0] } },
      parts: { blocks },
    })),
  );
  stack.defer(async () => void await Promise.all(nodes.map(({ running }) => running.shutDown())));
  const { registers } = first.running;
  for (const source of ["one", "two", "three"]) {
    const mounts = [{ type: "volume", source, target: "/data", sizeBytes: 16 << 20 }];
    const request = { imageRef: IMAGE, memory: 32, node: "a1", mounts, volumeCopies: 2, volumeMinCopies: 1 };
    await first.call("cluster.services.api.ClusterService/Spawn", request);
    assert.deepEqual(copiesOf(registers.records.registers(source)[0]).map(({ nodeName }) => nodeName), [
      "a1",
      "b1",
    ]);
  }
  for (const path of filesOf(nodes[3])) await damage(path);
  const [value] = registers.records.registers("one");
  await registers.change(value, amend(value, { comparedAtMs: Date.now() - 8 * 86_400_000 }));
  const differences = () =>
    nodes[1].running.cluster.events.after(0).events.map(({ event }) => String(event?.value))
      .filter((text) => text.includes("differ"));
  await until("a node without a copy reports the difference", () => differences().length > 0);
  assert.deepEqual(differences(), [
    'volume "one": its copies differ in 1 blocks; docs/guides/mirrors.md explains the repair',
  ]);
});

Deno.test("a microVM fails over with its mirrored volume", async (t) => {
  await using cluster = await Scene.start(await vmFlags());
  const scene = new Scene(cluster, { workload: "vm", volume: "vm" });
  const flags = [
    "--runtime",
    "vm",
    "--mem",
    "32",
    "--name",
    "vm",
    "--volume",
    "vm:/data:copies=2,min_copies=1,size=32m",
  ];
  await scene.step(t, "it starts", () => scene.via.ok("spawn", "--image-ref", IMAGE, ...flags));
  await scene.step(t, "its node dies", async () => {
    const [primary, mirror] = await scene.inSync(2);
    scene.via = mirror;
    await cluster.until(
      "it can fail over",
      async () => (await mirror.cli(["check", "--all", "vm"])).out.includes("automatically"),
    );
    await primary.killMachine();
  });
});
