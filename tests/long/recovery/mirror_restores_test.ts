import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { TargetRepository } from "../../../agent/operations/offsite/target_repository.ts";
import { runCli } from "../../../cli/testing/run_cli.ts";
import { MemoryBlockStore } from "../../../runtime/mirror/testing/memory_store.ts";
import { withoutShell } from "../../../runtime/testing/memory_engine.ts";
import { until } from "../../support/until.ts";
import { MirroredShop, VOLUME } from "../../cluster/mirrored_shop.ts";
import { clientOf, startNodes, type TestNode, untilRecordsAgree } from "../../cluster/nodes.ts";
import { MemoryPrimary } from "../../../runtime/mirror/testing/memory_primary.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { copiesOf, isSingleImage, minCopiesOf } from "../../../agent/storage/volumes/core/mirroring.ts";
import { removeAll } from "../../../runtime/lib/files.ts";

/** Runs a command line that must succeed, and returns its output as JSON. */
async function cli({ running }: TestNode, line: string, stdin = "") {
  const args = [...line.split(" "), "--json", "--api", `127.0.0.1:${running.apiAddress.port}`];
  const { code, out, err } = await runCli(args, { stdin: new Blob([stdin]).stream() });
  assert.equal(code, 0, out + err);
  return JSON.parse(out);
}

Deno.test("a mirrored database is mirrored again after it went back to a backup", async (t) => {
  await using shop = new MirroredShop();
  const { holder } = await shop.start();
  await shop.commit(holder, "1 saved");

  await using stack = new AsyncDisposableStack();
  const { copyFiles } = MemoryPrimary.prototype;
  stack.defer(() => void (MemoryPrimary.prototype.copyFiles = copyFiles));
  const forbidden = MemoryPrimary.prototype.copyFiles = () =>
    assert.fail("restored files are copied a second time");
  const target = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const { recoveryKey } = await cli(holder, `backup offsite set ${target}`);
  await cli(holder, `volume set ${VOLUME} --min-copies 2`);
  await cli(holder, "backup offsite backup");
  await cli(holder, `volume set ${VOLUME} --min-copies 1`);
  const network = new Set<MemoryBlockStore>();
  const start = async (name: string, { joins = [] as string[], lacking = "" } = {}) => {
    const blocks = new MemoryBlockStore(network);
    blocks.lacking = lacking || undefined;
    stack.defer(async () => {
      for (const id of await blocks.active()) await blocks.abort(id);
    });
    const { nodes: [node] } = stack.use(
      await startNodes([name], () => ({ cluster: { joins }, parts: { blocks } })),
    );
    node.engine.onExec = withoutShell();
    return node;
  };
  const recover = async (node: TestNode, { dir = target, key = recoveryKey } = {}) => {
    const { warnings } = await cli(node, `backup recover ${dir} --read-only --yes`, key);
    assert.deepEqual([shop.runsOn(node), shop.rows(node)], [true, ["1 saved"]]);
    return warnings.join();
  };

  await t.step("it is recovered on one machine, and a node that joins gets the other copy", async () => {
    const fresh = await start("fresh"), { host, port } = fresh.running.cluster.membership.self.address;
    assert.match(await recover(fresh), /LOWERED from 2 to 1.* has only 1 of 2 copies.* add a node$/);
    await start("second", { joins: [`${host}:${port}`] });
    await until("it has two copies", () => shop.inSync(fresh).length === 2);
  });

  await t.step("it is recovered without its settings, on a machine that cannot mirror", async () => {
    const { prototype, prototype: { readCluster } } = TargetRepository;
    using stubs = new DisposableStack();
    stubs.defer(() => void (prototype.readCluster = readCluster));
    prototype.readCluster = async function (id) {
      const saved = await readCluster.call(this, id);
      assert.equal(saved.volumes[0].mirroring?.wanted, 2);
      delete saved.volumes[0].mirroring;
      return saved;
    };
    const bare = await start("bare", { lacking: "QEMU is missing" });
    assert.match(await recover(bare), /has only 1 of 2 copies.* QEMU is missing$/);
    assert.equal(bare.running.volumeRecords.registers(VOLUME)[0].mirroring?.wanted, 2);
  });

  await t.step("a default minimum is lowered on one machine, and rises with the third", async () => {
    await using other = new MirroredShop();
    other.minCopies = 0;
    MemoryPrimary.prototype.copyFiles = copyFiles;
    const { holder } = await other.start();
    MemoryPrimary.prototype.copyFiles = forbidden;
    await other.commit(holder, "1 saved");
    const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
    const { recoveryKey: key } = await cli(holder, `backup offsite set ${dir}`);
    await cli(holder, "backup offsite backup");
    const alone = await start("alone"), { host, port } = alone.running.cluster.membership.self.address;
    assert.match(await recover(alone, { dir, key }), /LOWERED from 2 to 1.* rises again/);
    for (const name of ["second", "third"]) await start(name, { joins: [`${host}:${port}`] });
    await until(
      "the minimum is 2",
      () => minCopiesOf(alone.running.volumeRecords.registers(VOLUME)[0]) === 2,
    );
  });

  await t.step("a backup becomes a new volume that needs no conversion for its mirrors", async () => {
    await cli(holder, "backup shop");
    for (const [source, group] of Object.entries({ volume: "volume", offsite: "backup offsite" })) {
      const name = `from-${source}`;
      await cli(holder, `${group} restore ${VOLUME} --as ${name}`);
      assert(isSingleImage(holder.running.volumeRecords.registers(name)[0]));
      assert(existsSync(`${holder.dataDir}/volumes/${name}/data/1 saved`));
      await cli(holder, `volume set ${name} --copies 2`);
      await cli(holder, `volume remove ${name}`);
    }
  });

  await t.step("it survives the death of its node right after a restore", async () => {
    await cli(holder, "backup shop");
    await shop.commit(holder, "undone");
    await cli(holder, "backup restore shop");
    assert.equal(shop.inSync(holder).length, 2);
    await shop.commit(holder, "2 after the restore");
    shop.fail(holder);
    const next = await until(
      "it fails over",
      () => shop.nodes.find((node) => node !== holder && shop.runsOn(node)),
    );
    assert.deepEqual(shop.rows(next), ["1 saved", "2 after the restore"]);
  });

  await t.step("`node lost` restores it into an image when all its copies are gone", async () => {
    await using lost = new MirroredShop();
    MemoryPrimary.prototype.copyFiles = copyFiles;
    const { holder, mirror, voter } = await lost.start();
    MemoryPrimary.prototype.copyFiles = forbidden;
    await lost.commit(holder, "saved");
    await cli(holder, `backup offsite set ${stack.adopt(await Deno.makeTempDir(), removeAll)}`);
    await cli(holder, "backup offsite backup");
    await untilRecordsAgree(lost.nodes);
    for (const node of [holder, mirror]) lost.fail(node);
    await cli(voter, `node lost ${holder.name} ${mirror.name} --yes`);
    await until("it runs", () => lost.runsOn(voter));
    assert.deepEqual([lost.inSync(voter), lost.rows(voter)], [[voter.name], ["saved"]]);
  });
});

for (const source of ["nodes", "offsite"]) {
  Deno.test(`a deleted mirrored volume gets its copies back from a backup: ${source}`, async () => {
    await using shop = new MirroredShop();
    await using stack = new AsyncDisposableStack();
    const { holder, mirror, voter } = await shop.start();
    await shop.commit(holder, "saved");
    if (source === "offsite") {
      await cli(holder, `backup offsite set ${stack.adopt(await Deno.makeTempDir(), removeAll)}`);
    }
    await cli(holder, source === "offsite" ? "backup offsite backup" : "backup shop");
    await Array.fromAsync(clientOf(voter, AppService).remove({ application: "shop", removeVolumes: true }));
    await untilRecordsAgree(shop.nodes);
    const copiesInSync = ({ running }: TestNode) =>
      running.volumeRecords.registers(VOLUME).flatMap(copiesOf).filter(({ isInSync }) => isInSync).length;

    const { volumes } = await cli(mirror, "backup restore shop");
    assert.deepEqual(volumes, [{ name: VOLUME, node: holder.name, isRecreated: true }]);
    assert.deepEqual([shop.rows(holder), copiesInSync(holder)], [["saved"], 2]);

    await shop.commit(holder, "undone");
    await cli(voter, "backup restore shop");
    assert.deepEqual([shop.rows(holder), copiesInSync(holder)], [["saved"], 2]);
    const { copies } = await clientOf(holder, AppService).getProtection({
      application: "shop",
      volumes: [VOLUME],
    });
    assert.equal(copies, 2);
  });
}

Deno.test("a recreated volume gets the copies that the application had last", async () => {
  await using shop = new MirroredShop();
  const { holder, voter } = await shop.start();
  const apps = clientOf(voter, AppService);
  const remove = async () => {
    await Array.fromAsync(apps.remove({ application: "shop", removeVolumes: true }));
    await untilRecordsAgree(shop.nodes);
  };
  await shop.commit(holder, "saved");
  await cli(holder, "backup shop");
  await cli(holder, `volume set ${VOLUME} --copies 1`);
  await remove();
  await shop.deploy();
  await untilRecordsAgree(shop.nodes);
  await remove();
  await cli(voter, "backup restore shop");
  const register = holder.running.volumeRecords.registers(VOLUME).find((each) => each.holder !== "");
  assert.deepEqual(shop.rows(holder), ["saved"]);
  assert.deepEqual(copiesOf(register).map(({ isInSync }) => isInSync), [true, true]);
});

Deno.test("a service that a restore has left stopped does not fail over", async () => {
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  await cli(holder, "backup shop");
  for (const { engine } of shop.nodes) engine.digests.set("db:2", `sha256:${"2".repeat(64)}`);
  await shop.deploy("db:2");
  await shop.untilProtected();
  assert.deepEqual((await cli(voter, "backup restore shop")).stoppedServices, ["db"]);
  await untilRecordsAgree(shop.nodes);
  shop.fail(holder);
  await cli(voter, `node lost ${holder.name} --yes`);
  const { applications: [{ status }] } = await clientOf(voter, AppService).list({ application: "shop" });
  assert.deepEqual([status, shop.runsOn(mirror), shop.runsOn(voter)], ["stopped", false, false]);
});
