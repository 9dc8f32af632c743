import assert from "node:assert/strict";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { until } from "../../../tests/support/until.ts";
import { abandon, nextCopy } from "./core/epochs.ts";
import { type VolumeNode, volumeScene } from "./testing.ts";
import { randomId } from "./vote_store.ts";

const PG: ContainerMount[] = [{ type: "volume", name: "pg", target: "/data", isReadOnly: false }];
const { signal } = new AbortController();

/** Three nodes, of which n1 holds the volume `pg` with the text "first". Its workload is not running. */
async function scene() {
  const at = await volumeScene();
  const users = () => [{ id: "db", volumes: ["pg"], mayFailOver: false, isRunning: false }];
  const [n1, n2, n3] = [await at.start("n1", { users }), await at.start("n2"), await at.start("n3")];
  await n1.volumes.create("pg", contentWith("first"));
  await until("the volume is usable", () => n1.volumes.acquire(PG).catch(() => undefined));
  return { ...at, n1, n2, n3 };
}

function contentWith(text: string) {
  const fill = async (dir: string) => {
    await Deno.mkdir(`${dir}/data`, { recursive: true });
    await Deno.writeTextFile(`${dir}/data/text`, text);
  };
  return { workload: "db", target: "/data", fill };
}

function registerOn({ registers }: VolumeNode) {
  return registers.records.registers("pg")[0];
}

function restoreOn(node: VolumeNode): Promise<void> {
  const backup = { register: registerOn(node), content: contentWith("backup"), atMs: 1_000 };
  return node.volumes.restores.replaceAbandoned([backup]);
}

/** Abandons the volume and restores it on a node, as `node lost` does. */
async function declareLost(node: VolumeNode): Promise<void> {
  await node.registers.change(registerOn(node), abandon);
  await restoreOn(node);
}

/** Returns the names and texts of a node's volumes, with `*` for the time in a name. */
async function textsOn({ volumes }: VolumeNode): Promise<string> {
  const texts = (await volumes.list()).map(async ({ name, path }) =>
    `${name.replace(/\d{8}-\d{6}$/, "*")}=${await Deno.readTextFile(`${path}/text`).catch(() => "missing")}`
  );
  return (await Promise.all(texts)).join(" ");
}

function has(node: VolumeNode, texts: string): Promise<boolean> {
  return until(`a node has "${texts}"`, async () => await textsOn(node) === texts);
}

/** Sends the volume from n1 to another node, up to its release. */
async function send(from: VolumeNode, to: VolumeNode): Promise<void> {
  const epoch = await from.volumes.handover.describe("pg", signal);
  const { fill, ...description } = contentWith("moved");
  await fill((await to.volumes.taken.begin("pg")).replace(/\/data$/, ""));
  const copy = nextCopy(epoch!, randomId());
  await to.volumes.taken.complete({ ...description, name: "pg", createdAtMs: 1, copy }, "n1");
  await from.volumes.handover.release(["pg"]);
}

Deno.test("an outdated copy is never mounted, and is set aside after its workloads have stopped", async () => {
  await using at = await scene();
  await at.stop("n1");
  await declareLost(at.n2);
  assert.match(at.n2.notes.join(), /"pg" is restored as of 1970-01-01T00:00:01/);
  await at.stop("n2");
  const n1 = await at.start("n1");
  await assert.rejects(n1.volumes.requireCurrent(PG), /is on node "n2" now|does not have it/);
  await has(n1, "pg-*=first");
  assert.deepEqual(new Set(n1.evicted), new Set(["pg"]));
  await assert.rejects(n1.volumes.acquire(PG), /its data is on "n2"/);
});

Deno.test("of concurrent restores one succeeds, and the other leaves nothing", async () => {
  await using at = await scene();
  await at.stop("n1");
  const nodes = [at.n2, at.n3];
  await at.n2.registers.change(registerOn(at.n2), abandon);
  await at.n3.registers.read(registerOn(at.n3));
  const results = await Promise.allSettled(
    nodes.map((node) => restoreOn(node)),
  );
  const winners = nodes.filter((_, i) => results[i].status === "fulfilled");
  assert.equal(winners.length, 1);
  const loser = nodes.find((node) => node !== winners[0])!;
  await until("the other copy is deleted", async () => (await loser.store.list()).length === 0);
});

Deno.test("a restore without a majority changes nothing, and blocks no later one", async () => {
  await using at = await scene();
  await at.stop("n1");
  await at.n2.registers.change(registerOn(at.n2), abandon);
  at.away.add("n3");
  await assert.rejects(restoreOn(at.n2), /no majority of the 3/);
  at.away.clear();
  await restoreOn(at.n2);
  assert.equal(await textsOn(at.n2), "pg=backup");
});

Deno.test("a plain volume stays with its primary, and starts there without a majority", async () => {
  await using at = await scene();
  await assert.rejects(restoreOn(at.n2), /Cannot restore/);
  at.away.add("n1");
  const n1 = await at.start("n1");
  await n1.volumes.requireCurrent(PG);
  await assert.rejects(n1.volumes.remove("pg"), /no majority of the 3/);
  assert.equal(await textsOn(n1), "pg=first");
});

Deno.test("a failed start that loses the majority while it removes its new volume blocks no later start", async () => {
  await using at = await volumeScene();
  const [n1] = [await at.start("n1"), await at.start("n2"), await at.start("n3")];
  const { undo } = await n1.volumes.acquire(PG);
  const first = registerOn(n1).id, hide = n1.store.hide.bind(n1.store);
  n1.store.hide = (name) => {
    at.away.add("n1");
    return hide(name);
  };
  await undo();
  await assert.rejects(n1.volumes.check(PG), /no majority of the 3/);
  at.away.clear();
  await n1.volumes.acquire(PG);
  const [{ id }, ...others] = n1.registers.records.holders("pg");
  assert.notEqual(id, first);
  assert.deepEqual(others, []);
});

Deno.test("a released copy is mounted only after its move can no longer complete", async () => {
  await using at = await scene();
  await send(at.n1, at.n2);
  at.away.add("n1");
  const n1 = await at.start("n1");
  await assert.rejects(n1.volumes.requireCurrent(PG), /no majority of the 3/);
  at.away.clear();
  await n1.volumes.requireCurrent(PG);
  assert.deepEqual(await at.n2.volumes.handover.accept(["pg"], "n1"), []);
  await n1.volumes.handover.discard("pg");
  assert.equal(await textsOn(n1), "pg=first");
});

Deno.test("a node that restarts after it has accepted a volume does not deny that while it joins", async () => {
  await using at = await scene();
  await send(at.n1, at.n2);
  assert.deepEqual(await at.n2.volumes.handover.accept(["pg"], "n1"), ["pg"]);
  const { volumes, cluster } = await at.open("n2");
  await assert.rejects(volumes.handover.areOwn(["pg"]), /this node is joining the cluster/);
  await volumes.join(cluster);
  assert(await volumes.handover.areOwn(["pg"]));
});

Deno.test("a restarted primary with an older record asks the voters whether it has a volume", async () => {
  await using at = await scene();
  const before = await at.start("n4");
  await send(at.n1, before);
  for (const { registers } of [at.n1, at.n2, at.n3, before]) registers.records.publish = async () => {};
  assert.deepEqual(await before.volumes.handover.accept(["pg"], "n1"), ["pg"]);
  // n4 is no voter, and may end before it has stored the result.
  at.disks.delete("n4");
  at.away.add("n4");
  const n4 = await at.start("n4");
  assert.equal(registerOn(n4).holder, "n1");
  await assert.rejects(n4.volumes.handover.areOwn(["pg"]), /no majority of the 3/);
  at.away.clear();
  assert(await n4.volumes.handover.areOwn(["pg"]));
});

Deno.test("a backup that ends during a handover does not defeat the move", async () => {
  await using at = await scene();
  await send(at.n1, at.n2);
  await assert.rejects(at.n1.volumes.confirm("pg", signal), /it is being moved/);
  assert.deepEqual(await at.n2.volumes.handover.accept(["pg"], "n1"), ["pg"]);
});

Deno.test("a moved copy that loses against a restore is kept, because it has the newest data", async () => {
  await using at = await scene();
  await send(at.n1, at.n2);
  await at.stop("n1");
  assert.equal(await at.n2.volumes.handover.areDecided(["pg"], "n1"), false);
  await declareLost(at.n3);
  assert(await at.n2.volumes.handover.areDecided(["pg"], "n1"));
  assert.deepEqual(await at.n2.volumes.handover.accept(["pg"], "n1"), []);
  await has(at.n2, "pg-*=moved");
});

Deno.test("the copy of an undecided move counts once its sender is declared lost", async () => {
  await using at = await scene();
  await send(at.n1, at.n2);
  await at.stop("n1");
  const { handover } = at.n2.volumes;
  await at.n3.registers.change(registerOn(at.n3), abandon);
  assert.equal(await handover.areDecided(["pg"], "n1"), false);
  await assert.rejects(at.n3.volumes.acquire(PG), /its data is on "n1"/);
  await handover.acceptAbandoned(["pg"], { from: "n1", isKept: true });
  await at.n2.volumes.requireCurrent(PG);
  assert.deepEqual([await textsOn(at.n2), await handover.areDecided(["pg"], "n1")], ["pg=moved", true]);
  assert.match(at.n2.notes.join(), /"pg" is restored as of/);
});

Deno.test("a volume discarded without a majority stays discarded when all nodes are back", async () => {
  await using at = await scene();
  await at.stop("n1");
  await at.stop("n3");
  await assert.rejects(at.n2.volumes.giveUp(registerOn(at.n2)), /no majority/);
  await at.n2.registers.force(registerOn(at.n2), abandon);
  await assert.rejects(at.n2.volumes.acquire(PG), /its data is on "n1"/);
  await restoreOn(at.n2);
  await at.start("n3");
  await has(await at.start("n1"), "pg-*=first");
  await at.n2.volumes.requireCurrent(PG);
  await until("it has three voters again", () => registerOn(at.n2).voters.length === 3);
});

Deno.test("voters that return emptied are replaced, even if they were the majority", async () => {
  await using at = await scene();
  for (const emptied of [["n2"], ["n2", "n3"]]) {
    for (const nodeId of emptied) at.disks.delete(nodeId);
    const nodes = await Promise.all(emptied.map((nodeId) => at.start(nodeId)));
    await until("the new voters vote", () => {
      const { voters } = registerOn(at.n1);
      return voters.length === 3 &&
        nodes.every(({ registers }) => voters.some(({ id }) => id === registers.voter.id));
    });
    assert.equal(registerOn(at.n1).generation, emptied.length - 1);
  }
});

Deno.test("a single node that has lost its votes can still remove its volumes", async () => {
  await using at = await volumeScene();
  await (await at.start("n1")).volumes.acquire(PG);
  at.disks.clear();
  const { volumes } = await at.start("n1");
  await until("it is removed", () => volumes.remove("pg").then(() => true, () => false));
  assert.deepEqual(await volumes.list(), []);
});

Deno.test("a machine that joins with an old copy makes no new volume of it before the records", async () => {
  await using at = await scene();
  await at.stop("n1");
  await at.n2.registers.records.withdraw(registerOn(at.n2).id);
  at.disks.delete("n1");
  const again = await at.open("again", { disk: "n1" });
  again.cluster.objection = () => Promise.resolve('its data is on "n2"');
  await again.volumes.join(again.cluster);
  await assert.rejects(again.volumes.requireCurrent(PG), /its data is on "n2"/);
  assert.deepEqual(again.registers.records.holders(), []);
});

Deno.test("a node finds its volumes again with a new identity, or with a damaged description", async () => {
  await using at = await volumeScene();
  const n1 = await at.start("n1");
  await n1.volumes.create("pg", contentWith("first"));
  const { id } = registerOn(n1);
  await at.stop("n1");
  let again = await at.start("again", { disk: "n1" });
  await again.volumes.acquire(PG);
  await Deno.writeTextFile(`${at.dir}/n1/pg/volume.json`, "{");
  again = await at.start("again", { disk: "n1" });
  await again.volumes.acquire(PG);
  assert.deepEqual(again.registers.records.holders().map(({ id, nodeId }) => [id, nodeId]), [[id, "again"]]);
  assert.equal(await textsOn(again), "pg=first");
});

Deno.test("voters are added to a volume whose register its primary has read from a record", async () => {
  await using at = await volumeScene();
  const n1 = await at.start("n1");
  await n1.volumes.create("pg", contentWith("first"));
  const [n2] = [await at.start("n2"), await at.start("n3")];
  await until("the record has three voters", () => registerOn(n2).voters.length === 3);
  at.away.add("n1");
  assert((await n2.registers.read(registerOn(n2))).isCurrent);
});
