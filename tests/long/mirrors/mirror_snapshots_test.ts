/** Machines return from snapshots of their whole disk, with votes, records and containers: a part of `make test-long NAME=mirrors`. */
import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { Image } from "../../../runtime/mirror/image.ts";
import { SystemCalls } from "../../../runtime/mirror/system_calls.ts";
import { BOOT_MS, IMAGE, Machines } from "../../faults/machines.ts";
import { nodeName } from "../../faults/model.ts";
import { busyboxImage } from "../../support/images.ts";
import { until } from "../../support/until.ts";
import { isWhole, step } from "../../e2e/support/live_cluster.ts";
import { volumesOn } from "../../e2e/support/mirrored_volumes.ts";

const VOLUME = "app_data";
const COMPOSE = `
services:
  db:
    image: ${IMAGE}
    entrypoint: [sh, -c, "trap exit TERM; sleep 1000000 & wait"]
    mem_limit: 32m
    volumes: ["data:/data"]
volumes: { data: {} }
`;

/** Three machines, and a table in a volume whose rows all have the number of the latest write. */
class Scene {
  version = 0;

  constructor(readonly machines: Machines) {}

  /** Runs a command on a machine that has power, until it succeeds. */
  cli(...args: string[]): Promise<string> {
    const { machines } = this;
    return machines.insist(machines.indexes.find((node) => machines.agent(node))!, args);
  }

  async write(): Promise<void> {
    const script = `yes ${++this.version} | head -n 100000 | dd of=/data/table bs=64k conv=notrunc,fsync`;
    await this.cli("exec", "app/db", "sh", "-c", script);
  }

  async expect(version = this.version): Promise<void> {
    assert.equal((await this.cli("exec", "app/db", "busybox", "uniq", "/data/table")).trim(), `${version}`);
  }

  /** Waits until all nodes list two copies in sync, and returns the machines by their roles. */
  async roles(): Promise<Record<"holder" | "mirror" | "voter", number>> {
    const { agents, indexes } = this.machines;
    await isWhole(agents);
    let seen = "";
    return await until(() => `two copies are in sync: ${seen}`, async () => {
      const views = (await Promise.all(agents.map(volumesOn))).flat().filter(({ name }) => name === VOLUME);
      seen = JSON.stringify(views);
      const isRepaired = views.length === agents.length &&
        views.every(({ node, problem, copies = [] }) =>
          !problem && node === views[0].node && copies.map(({ state }) => state).join() === "in sync,in sync"
        );
      if (!isRepaired) return undefined;
      const holder = indexes.find((each) => nodeName(each) === views[0].node)!;
      const voter = indexes.find((each) => !views[0].copies!.some(({ node }) => node === nodeName(each)))!;
      return { holder, voter, mirror: indexes.find((each) => each !== holder && each !== voter)! };
    }, BOOT_MS);
  }

  async moveTo(node: number): Promise<void> {
    await this.roles();
    await this.cli("move", "app/db", "--to", nodeName(node), "--min-uptime", "1ms");
    await this.roles();
  }

  /** Waits until no dirty bitmap has the writes so far. */
  async passCheckpoints(node: number): Promise<void> {
    const calls = new SystemCalls();
    const dir = `${this.machines.disk(node).path}/data/volumes/.mirrors`;
    const image = new Image(`${dir}/${readdirSync(dir)[0]}`, calls), { counter } = (await image.stamp())!;
    await until("two stamps follow", async () => (await image.stamp())!.counter >= counter + 2, BOOT_MS);
  }

  /** Cuts the power of a machine, and boots it from its snapshot. */
  async rollBack(node: number, meanwhile?: () => Promise<void>): Promise<void> {
    await this.machines.powerOff([node]);
    await meanwhile?.();
    await this.machines.disk(node).restoreSnapshot();
    await this.machines.powerOn(node);
  }

  /** Checks that nothing was set aside, and that the table is complete before and after a failover. */
  async expectNoLoss(): Promise<void> {
    const { holder, voter } = await this.roles();
    await this.expect();
    assert.deepEqual((await volumesOn(this.machines.agent(voter)!)).map(({ name }) => name), [VOLUME]);
    await this.machines.powerOff([holder]);
    await this.expect();
    await this.machines.powerOn(holder);
  }
}

Deno.test("a mirrored volume loses nothing when one machine returns from a snapshot", async (t) => {
  const logDir = await Deno.makeTempDir({ prefix: "hc-snapshots-" });
  console.log(`logs in ${logDir}`);
  await using machines = await Machines.start({ count: 3, image: await busyboxImage(), logDir });
  const scene = new Scene(machines);
  await Deno.writeTextFile(`${logDir}/compose.yaml`, COMPOSE);
  await scene.cli("deploy", "--yes", "-p", "app", "-f", `${logDir}/compose.yaml`);
  await scene.write();

  await step(t, "the holder, from before the volume was mirrored", async () => {
    const [{ node }] = await volumesOn(machines.agent(0)!);
    await machines.disk(machines.agents.findIndex(({ name }) => name === node)).takeSnapshot();
    await scene.cli("volume", "set", VOLUME, "--copies", "2", "--min-copies", "1", "--size", "64m");
    const { holder, mirror } = await scene.roles();
    await scene.write();
    await scene.cli("node", "cordon", nodeName(mirror));
    await scene.rollBack(holder);
    await scene.cli("node", "uncordon", nodeName(mirror));
    await scene.expect();
    const { name } = await until(
      "the old directory is set aside",
      async () => (await volumesOn(machines.agent(holder)!)).find(({ name }) => name !== VOLUME),
    );
    await scene.cli("volume", "remove", name);
  });

  await step(t, "the mirror", async () => {
    const { holder, mirror } = await scene.roles();
    await machines.disk(mirror).takeSnapshot();
    await scene.write();
    await scene.passCheckpoints(holder);
    await scene.rollBack(mirror);
    await scene.expectNoLoss();
  });

  await step(t, "the holder, before any failover", async () => {
    const { holder, mirror } = await scene.roles();
    await scene.cli("node", "cordon", nodeName(mirror));
    await machines.disk(holder).takeSnapshot();
    await scene.write();
    await scene.rollBack(holder);
    await scene.expect();
    assert.equal((await scene.roles()).holder, holder);
    await scene.cli("node", "uncordon", nodeName(mirror));
    await scene.expectNoLoss();
  });

  await step(t, "the holder, after a failover", async () => {
    const { holder } = await scene.roles();
    await machines.disk(holder).takeSnapshot();
    await scene.write();
    await scene.rollBack(holder, () => scene.expect().then(() => scene.write()));
    await scene.expectNoLoss();
  });

  await step(t, "the voter, from before a move", async () => {
    const { mirror, voter } = await scene.roles();
    await machines.disk(voter).takeSnapshot();
    await scene.moveTo(mirror);
    await scene.write();
    await scene.rollBack(voter);
    await scene.expectNoLoss();
  });

  await step(t, "the holder while its mirror is off: that is set aside, with an alarm", async () => {
    const { holder, mirror, voter } = await scene.roles();
    await machines.disk(holder).takeSnapshot();
    await scene.write();
    await scene.passCheckpoints(mirror);
    await machines.powerOff([mirror]);
    await scene.rollBack(holder);
    await scene.expect(scene.version - 1);
    await machines.powerOn(mirror);
    await scene.roles();
    const alarm = async () =>
      (await machines.cli(voter, ["check"])).out.match(/volume\s+remove\s+(app_data-diverged-[\d-]+)/)?.[1];
    const name = await until("check names the way out", alarm);
    const kept = `${logDir}/ext4.img`, host = machines.lan.hosts.at(-1)!;
    await Deno.copyFile(`${machines.disk(mirror).path}/data/volumes/${name}/data/ext4.img`, kept);
    await host.run("e2fsck", "-p", "-E", "journal_only", kept);
    const { stdout } = await host.run("debugfs", "-R", "cat /data/table", kept);
    assert.ok(stdout === `${scene.version}\n`.repeat(100_000));
    await scene.cli("volume", "remove", name);
    await until("the alarm ends", async () => await alarm() === undefined);
  });
  await Deno.remove(logDir, { recursive: true });
});
