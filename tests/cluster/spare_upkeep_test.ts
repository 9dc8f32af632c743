import assert from "node:assert/strict";
import { CopyFiles } from "../../agent/storage/mirrors/copy_files.ts";
import { CopyNodes } from "../../agent/storage/mirrors/copy_nodes.ts";
import { RESYNC_BACKOFF } from "../../agent/storage/mirrors/core/slow_mirrors.ts";
import { amend, keepInSync } from "../../agent/storage/mirrors/core/steps.ts";
import { copiesOf, minCopiesOf } from "../../agent/storage/volumes/core/mirroring.ts";
import { runCli } from "../../cli/testing/run_cli.ts";
import { type BlockCopy, PeerError } from "../../runtime/mirror/contract.ts";
import { until } from "../support/until.ts";
import { MirroredShop, VOLUME } from "./mirrored_shop.ts";
import { type TestNode, untilRecordsAgree } from "./nodes.ts";

/** Runs a command line, and returns all its output as one line. */
async function cli(node: TestNode, line: string): Promise<string> {
  return (await run(node, line)).text;
}

/** Like {@linkcode cli}, but fails unless the command succeeds. */
async function ok(node: TestNode, line: string): Promise<string> {
  const { code, text } = await run(node, line);
  assert.equal(code, 0, text);
  return text;
}

async function run({ running }: TestNode, line: string): Promise<{ code: number; text: string }> {
  const address = `127.0.0.1:${running.apiAddress.port}`;
  const { code, out, err } = await runCli([...line.split(" "), "--api", address]);
  return { code, text: (out + err).replace(/\s+/g, " ") };
}

/** Declares a failed node lost as soon as `node` accepts that, and returns the output. */
async function declareLost(node: TestNode, lost: TestNode): Promise<string> {
  const { code, text } = await until("it is declared lost", async () => {
    const result = await run(node, `node lost ${lost.name} --yes`);
    return result.text.includes("revoked") ? result : undefined;
  });
  assert.equal(code, 0, text);
  return text;
}

function valueOn({ running }: TestNode) {
  return running.volumeRecords.registers(VOLUME)[0];
}

Deno.test("a volume of 0.5.0 gets a spare, which never blocks the removal of a node", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  const { holder, mirror, voter } = await shop.start();
  const instances = () =>
    holder.running.cluster.core.list().map((
      { workload: { generation, restarts } },
    ) => [generation, restarts]);
  const before = instances();
  let added: TestNode;

  await step("check warns while no node has room for it", async () => {
    shop.blocksOf(voter).lacking = "no room";
    const value = valueOn(holder);
    await holder.running.registers.change(value, amend(value, { minCopies: 0, requestedMin: 0 }));
    assert.match(await cli(holder, "check"), /shop_pg has no spare copy.*add a node .*--min-copies 1/);
  });

  await step("the minimum rises once a new node has it in sync", async () => {
    added = await shop.join("n4");
    await until("the minimum is 2", () => minCopiesOf(valueOn(holder)) === 2);
    assert.deepEqual(shop.inSync(holder), [holder.name, mirror.name, added.name]);
    assert.doesNotMatch(await cli(holder, "check"), /spare/);
  });

  await step("node remove lowers the minimum, and says so", async () => {
    const output = await cli(holder, `node remove ${added.name} --yes`);
    assert.match(output, /loses its spare copy.*LOWERED from 2 to 1.*cordoned n4.*LOWERED from 2 to 1/);
    assert.deepEqual([minCopiesOf(valueOn(holder)), shop.inSync(holder)], [1, [holder.name, mirror.name]]);
    await shop.commit(holder, "on two copies");
  });

  assert.deepEqual(instances(), before, "the database was never restarted");
});

Deno.test("the defaults give way to a restore, a full disk and node lost", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const { holder, mirror, voter } = await shop.start();
  await shop.commit(holder, "saved");
  await cli(holder, "backup shop");
  await shop.commit(holder, "replaced");
  let added: TestNode;

  await step("a restore for which no other node has room asks, and lowers it until they have", async () => {
    for (const node of [mirror, voter]) shop.blocksOf(node).lacking = "no room";
    const refused = await run(voter, "backup restore shop");
    assert.match(refused.text, /no other node has room .*n\d: no room.*--yes.* min_copies falls to 1/);
    assert.deepEqual(
      [refused.code, minCopiesOf(valueOn(holder)), shop.rows(holder)],
      [1, 2, ["replaced", "saved"]],
    );
    assert.match(await ok(holder, "backup restore shop --yes"), /warning: .*LOWERED from 2 to 1/);
    assert.deepEqual([shop.runsOn(holder), shop.rows(holder)], [true, ["saved"]]);
    for (const node of [mirror, voter]) shop.blocksOf(node).lacking = undefined;
    await until("the minimum is 2", () => minCopiesOf(valueOn(holder)) === 2);
  });

  await step("a copy leaves a disk that fills up", async () => {
    const { id } = copiesOf(valueOn(holder)).find(({ nodeName }) => nodeName === voter.name)!;
    const { prototype, prototype: { room } } = CopyFiles;
    using stubs = new DisposableStack();
    stubs.defer(() => void (prototype.room = room));
    prototype.room = async function (copyId) {
      const isFull = this.list().some((each) => each.id === id);
      return { ...await room.call(this, copyId), ...isFull && { roomBytes: 0 } };
    };
    added = await shop.join("n4");
    await until(
      "it has moved",
      () => shop.inSync(holder).sort().join() === [holder.name, mirror.name, added.name].sort().join(),
    );
    shop.blocksOf(voter).lacking = "no room";
  });

  await step("a node that is away does not lower it, but one that is lost does", async () => {
    shop.fail(added);
    await shop.commit(holder, "on two copies");
    await until("the copy is dropped", () => shop.inSync(holder).length === 2);
    assert.equal(minCopiesOf(valueOn(holder)), 2);
    assert.match(await declareLost(holder, added), /revoked .*LOWERED from 2 to 1.*rises again/);
    assert.deepEqual([minCopiesOf(valueOn(holder)), valueOn(holder).mirroring!.wanted], [1, 2]);
  });
});

Deno.test("the defaults hold during a drain, and give way to the restore of a deleted volume", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const { holder } = await shop.start();
  const running = () => shop.nodes.find((node) => shop.runsOn(node));
  await shop.commit(holder, "saved");

  await step("a drained node keeps its copy", async () => {
    await ok(holder, `node drain ${holder.name}`);
    const next = await until("it runs elsewhere", () => shop.runsOn(holder) ? undefined : running());
    await until("all copies are in sync", () => shop.inSync(next).length === 3);
    assert.deepEqual([minCopiesOf(valueOn(next)), shop.rows(next)], [2, ["saved"]]);
    await ok(holder, `node uncordon ${holder.name}`);
  });

  await step("the volume of an application that is down leaves a drained node, with all writes", async () => {
    const primary = running()!;
    const others = shop.nodes.filter((node) => node !== primary);
    await shop.commit(primary, "last");
    await ok(primary, "down shop");
    for (const { name } of others) await ok(primary, `node cordon ${name}`);
    const blocked = await run(primary, `node drain ${primary.name}`);
    assert.equal(blocked.code, 1);
    assert.match(blocked.text, /Cannot drain .*shop_pg: this volume stays, because no other node/);
    const [cordoned, next] = others;
    await ok(primary, `node uncordon ${next.name}`);
    const drained = await ok(cordoned, `node drain ${primary.name}`);
    assert.match(drained, new RegExp(`shop_pg moved ${next.name}`));
    assert.match(drained, /its copy on another node will take over/);
    assert.deepEqual([valueOn(primary).holderName, shop.inSync(primary).length], [next.name, 3]);
    await ok(primary, `node drain ${primary.name}`);

    // A deployment moves the volume again if its new primary may not run the service.
    await ok(shop.nodes[0], `node uncordon ${cordoned.name}`);
    await ok(shop.nodes[0], `node cordon ${next.name}`);
    await shop.deploy();
    await until("it runs on the remaining node", () => shop.runsOn(cordoned));
    await shop.untilProtected();
    assert.deepEqual([minCopiesOf(valueOn(cordoned)), shop.rows(cordoned)], [2, ["last", "saved"]]);
    for (const { name } of [primary, next]) await ok(primary, `node uncordon ${name}`);
  });

  await step("a deleted volume is restored although no other node has room", async () => {
    const primary = running()!, others = shop.nodes.filter((node) => node !== primary);
    await ok(primary, "backup shop");
    await ok(primary, "down shop");
    await ok(primary, `volume remove ${VOLUME}`);
    for (const node of others) shop.blocksOf(node).lacking = "no room";
    assert.match(await cli(primary, "backup restore shop"), /fewer than three nodes have room.*--yes/);
    assert.equal(valueOn(primary).holder, "");
    assert.match(
      await ok(primary, "backup restore shop --yes"),
      /had been deleted.*warning: .*LOWERED from 2 to 1/,
    );
    assert.deepEqual([minCopiesOf(valueOn(primary)), shop.rows(primary)], [1, ["last", "saved"]]);
  });
});

Deno.test("the defaults hold when the mirrors fill up, and while a node is away", async (t) => {
  const step = async (name: string, fn: () => Promise<void>) => assert.ok(await t.step(name, fn));
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const { holder, mirror, voter } = await shop.start();

  await step("a workload is stopped if it uses up the reserve of both mirrors", async () => {
    const { prototype, prototype: { room } } = CopyFiles;
    using stubs = new DisposableStack();
    stubs.defer(() => void (prototype.room = room));
    const { copyId } = valueOn(holder);
    prototype.room = async function (id) {
      const found = await room.call(this, id);
      return id === copyId ? found : { ...found, roomBytes: 2 << 20, reserveBytes: 4 << 20 };
    };
    const workload = () => holder.running.cluster.core.list()[0].workload;
    let count = 0;
    await until("it is stopped", async () => {
      const bytes = new Uint8Array(1 << 20).fill(1);
      const isRunning = (await holder.engine.list()).some(({ status }) => status === "running");
      if (isRunning && count < 4) await shop.commit(holder, `import${count++}`, bytes);
      return workload().status === "failed";
    });
    assert.match(workload().reason, /filling the disk of node "n\d", where a copy of volume "shop_pg" takes/);
    assert.equal(shop.inSync(holder).length, 3);
    await ok(holder, "restart shop");
    assert.ok(shop.runsOn(holder));
    await until(
      "all nodes know the cause",
      () => shop.nodes.every((node) => valueOn(node).mirroring!.trimAtBytes),
    );

    // The owner deletes files. The first mount fails on a mirror, and the second must replay the journal.
    const copy: BlockCopy = shop.primaryCopy(holder), { primary } = copy;
    const mount = primary.mount.bind(primary), trims: unknown[] = [];
    copy.deletedSpace = () =>
      Promise.resolve({ dataBytes: 0, deletedBytes: trims.length < 3 ? 32 << 20 : 0 });
    primary.mount = (peers, identity, options) => {
      Object.assign(primary, { hasSkippedTrim: trims.push(options?.trims) === 2 });
      return trims.length > 1
        ? mount(peers, identity, options)
        : Promise.reject(new PeerError(peers[0].id, "reset"));
    };
    await until("the space is given back", () => trims.length === 3 && shop.runsOn(holder));
    assert.deepEqual(trims, [true, true, true]);
    stubs.dispose();
    await shop.untilProtected();
  });

  await step("the copies that cannot be used are listed with their reasons", async () => {
    using stubs = new DisposableStack();
    const { prototype, prototype: { requireSpace } } = CopyNodes;
    stubs.defer(() => void (prototype.requireSpace = requireSpace));
    prototype.requireSpace = ({ nodeName }) => Promise.reject(new Error(`no room on ${nodeName}`));
    await shop.blocksOf(holder).abort(valueOn(holder).copyId);
    const listed = await until("the mount fails", async () => {
      const text = await cli(holder, "volume list");
      return text.includes("min_copies requires (") ? text : undefined;
    });
    for (const { name } of [mirror, voter]) {
      assert.ok(listed.includes(`${name} failed`) && listed.includes(`${name}: no room on ${name}`), listed);
    }
    stubs.dispose();
    await shop.untilProtected();
  });

  const [, backupNode] = /on (n\d)/.exec(await ok(holder, "backup shop"))!;
  const [away, staying] = mirror.name === backupNode ? [mirror, voter] : [voter, mirror];
  const heal = shop.fail(away);
  await until("its copy is dropped", async () => {
    await shop.commit(holder, "on two copies");
    return shop.inSync(holder).length === 2;
  });

  await step("a backup goes to the remaining node", async () => {
    assert.match(await ok(holder, "backup shop"), new RegExp(`shop_pg on ${staying.name}`));
  });

  await step("volume set succeeds, unless the minimum needs the node", async () => {
    await ok(holder, `volume set ${VOLUME} --size 32m`);
    await ok(holder, `volume set ${VOLUME} --copies 2`);
    await ok(holder, "volume default --copies 2");
    assert.equal(minCopiesOf(valueOn(holder)), 2);
    const refused = await cli(holder, `volume set ${VOLUME} --min-copies 3`);
    assert.match(refused, new RegExp(`${away.name}: it is unreachable`));
  });

  await step("a new volume starts with the minimum 2, and gets its spare when the node returns", async () => {
    const value = () => holder.running.volumeRecords.registers("blog_pg")[0];
    const inSync = () => copiesOf(value()).filter(({ isInSync }) => isInSync).length;
    await shop.deploy("db:1", "blog");
    await until(
      "it runs",
      () =>
        holder.running.cluster.core.replicas("blog").some(({ workload }) => workload.status === "running"),
    );
    await untilRecordsAgree([holder, staying]);
    assert.deepEqual([minCopiesOf(value()), inSync()], [2, 2]);
    await heal();
    await until("it has its spare and three voters", () => inSync() === 3 && value().voters.length === 3);
  });
});

Deno.test("node revoke says that it lowers the minimum", async (t) => {
  for (const role of ["mirror", "holder"] as const) {
    await t.step(`of the ${role}`, async () => {
      await using shop = new MirroredShop();
      shop.minCopies = 0;
      const nodes = await shop.start();
      shop.fail(nodes[role]);
      assert.match(
        await ok(nodes.voter, `node revoke ${nodes[role].name}`),
        /warning: .*LOWERED from 2 to 1/,
      );
      assert.equal(minCopiesOf(valueOn(nodes.voter)), 1);
    });
  }
});

Deno.test("node lost lowers the minimum if the other nodes lack only space", async (t) => {
  for (const source of ["OUTDATED copy", "backup"]) {
    await t.step(`from the ${source}`, async () => {
      await using shop = new MirroredShop();
      shop.minCopies = 0;
      const { holder, mirror, voter } = await shop.start();
      await shop.commit(holder, "saved");
      if (source === "backup") await ok(holder, "backup shop");
      // With this node, the plan counts three nodes that accept copies.
      await shop.join("n4");
      await untilRecordsAgree(shop.nodes);
      using stubs = new DisposableStack();
      const { prototype, prototype: { refusal } } = CopyFiles;
      stubs.defer(() => void (prototype.refusal = refusal));
      prototype.refusal = function (bytes) {
        return bytes > 0 ? Promise.resolve("no room") : refusal.call(this, bytes);
      };
      shop.fail(holder);
      // No mirror is in sync, and the lease of the lost node is short.
      const value = valueOn(voter);
      await voter.running.registers.change(value, (current) => ({
        ...keepInSync(value, [])(current)!,
        leaseMs: 0,
        priorLeaseMs: 500,
      }));

      const output = await declareLost(mirror, holder);
      assert.match(output, new RegExp(`${source}.*revoked .*started .*LOWERED from 2 to 1`));
      const primary = await until(
        "it runs",
        () => shop.nodes.find((node) => node !== holder && shop.runsOn(node)),
      );
      await shop.commit(primary, "later");
      assert.deepEqual(shop.rows(primary), ["later", "saved"]);
    });
  }
});

Deno.test("a minimum of 2 that the owner sets keeps the third copy", async () => {
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const { holder } = await shop.start();
  await ok(holder, `volume set ${VOLUME} --min-copies 2`);
  assert.deepEqual(await shop.deploy(), []);
  const { wanted, minCopies, defaultsFor } = valueOn(holder).mirroring!;
  assert.deepEqual([wanted, minCopies, defaultsFor, shop.inSync(holder).length], [3, 2, undefined, 3]);
});

Deno.test("down succeeds while a mirror that the minimum needs is dead", async () => {
  await using shop = new MirroredShop();
  shop.minCopies = 2;
  const { holder, mirror, voter } = await shop.start();
  shop.blocksOf(voter).lacking = "no room";
  Deno.writeTextFileSync(`${holder.dataDir}/volumes/${VOLUME}/data/unsynced`, "unsynced");
  shop.fail(mirror);
  await ok(holder, "down shop");
  await until("the container is gone", () => holder.running.cluster.core.list().length === 0);
});

Deno.test("a mirror that was dropped for its slowness is resynced at once when the other mirror dies", async () => {
  await using shop = new MirroredShop();
  shop.minCopies = 0;
  const { holder, mirror, voter } = await shop.start();
  await ok(holder, `volume set ${VOLUME} --copies 3 --min-copies 1`);
  const { primary } = shop.primaryCopy(holder), check = primary.check.bind(primary);
  const slow = () => copiesOf(valueOn(holder)).find(({ nodeName }) => nodeName === voter.name)!;
  using stubs = new DisposableStack();
  const { firstMs } = RESYNC_BACKOFF;
  stubs.defer(() => void (RESYNC_BACKOFF.firstMs = firstMs));
  RESYNC_BACKOFF.firstMs = RESYNC_BACKOFF.maxMs;
  primary.check = async (ms) => ({ ...await check(ms), lags: [{ id: slow().id, isSaturated: true }] });
  await until("it is dropped", () => slow().isSlow && !slow().isInSync);
  primary.check = check;
  shop.fail(mirror);
  await until("it is in sync again", () => slow().isInSync);
});
