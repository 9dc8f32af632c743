import assert from "node:assert/strict";
import type { ContainerMount } from "../../../runtime/engine.ts";
import { until } from "../../../tests/support/until.ts";
import { abandon, firstValue, nextCopy } from "./core/epochs.ts";
import { changeInTransaction, decidedValue } from "./core/transactions.ts";
import type { Register } from "./core/register.ts";
import { MAX_TRANSACTION_ATTEMPTS } from "./registers.ts";
import { type VolumeNode, volumeScene } from "./testing.ts";
import { randomId } from "./vote_store.ts";

const NAMES = ["db", "files"];
/** The group's workload mounts only the first volume. */
const MOUNTS: ContainerMount[] = [{ type: "volume", name: "db", target: "/data", isReadOnly: false }];
const CONTENT = {
  workload: "",
  target: "",
  fill: (dir: string) => Deno.mkdir(`${dir}/data`, { recursive: true }),
};
const { signal } = new AbortController();

/** Three nodes, of which n1 holds the volumes of a group. */
async function scene({ mayFailOver = false } = {}) {
  const at = await volumeScene();
  const isOfGroup = (name: string) => NAMES.includes(name);
  const users = () => [{ id: "db", volumes: ["db"], isOfGroup, mayFailOver, isRunning: false }];
  const [n1, n2, n3] = [await at.start("n1", { users }), await at.start("n2"), await at.start("n3")];
  for (const name of NAMES) await n1.volumes.create(name, CONTENT);
  await until("the volumes are usable", () => n1.volumes.acquire(MOUNTS).catch(() => undefined));
  return { ...at, users, n1, n2, n3 };
}

function registersOn({ registers }: VolumeNode) {
  return NAMES.map((name) => registers.records.registers(name)[0]);
}

/** Returns the primaries of the volumes, as a node finds them when it asks the voters. */
async function primaries(node: VolumeNode): Promise<string> {
  const found = [];
  for (const known of registersOn(node)) found.push((await node.registers.read(known)).value);
  assert(found.every(({ joint }) => joint === undefined));
  return found.map(({ holder }) => holder).join();
}

/** Cuts n2 off once it has asked n3 for `count` more votes. */
function cutAfter({ calls, away }: { calls: string[]; away: Set<string> }, count: number): void {
  calls.push = (call) => {
    if (call === "n2 vote n3" && --count === 0) away.add("n2");
    return 0;
  };
}

/** Sends the volumes from n1 to n2, up to their release. */
async function send({ n1, n2 }: { n1: VolumeNode; n2: VolumeNode }): Promise<void> {
  for (const name of NAMES) {
    const copy = nextCopy((await n1.volumes.handover.describe(name, signal))!, randomId());
    await n2.volumes.taken.begin(name);
    await n2.volumes.taken.complete({ name, createdAtMs: 1, workload: "", target: "", copy }, "n1");
  }
  await n1.volumes.handover.release(NAMES);
}

Deno.test("a transaction takes as many rounds for twelve volumes as for two", () => {
  const roundsFor = (length: number) => {
    const ids = Array.from({ length }, randomId),
      first = { createdAtMs: 0, holder: "n1", holderName: "", copyId: "" };
    const values = new Map(ids.map((id) => [id, firstValue({ id, name: id, ...first }, [])]));
    const changes = changeInTransaction(
      ids.map((id) => ({ id, update: (value) => ({ ...value, holder: "n2" }) })),
      "step",
    );
    let rounds = 0;
    for (let step = changes.next(); !step.done; rounds++) {
      for (const { id, update } of step.value) values.set(id, update(values.get(id)!) ?? values.get(id)!);
      step = changes.next(step.value.map(({ id }) => values.get(id)!));
    }
    assert(values.values().every(({ holder }) => holder === "n2"));
    return rounds;
  };
  assert.equal(roundsFor(12), roundsFor(2));
});

Deno.test("a transaction that meets a dead node's promises does not wait for that node", async () => {
  await using at = await scene();
  for (const base of registersOn(at.n1)) {
    for (const { registers } of [at.n2, at.n3]) {
      await registers.vote({ base, ballot: { round: 9, proposer: "n1" } });
    }
  }
  await at.n1.volumes[Symbol.asyncDispose]();
  at.silent.add("n1");
  const update = (value: Register) => value.holder === "n1" ? { ...value, holder: "n2" } : undefined;
  const step = at.n2.registers.changeAll(registersOn(at.n2).map((known) => ({ known, update })));
  await until("n2 has both", () => registersOn(at.n2).every(({ holder }) => holder === "n2"));
  await step;
});

Deno.test("a restore that is cut off at any moment takes all volumes of a group or none", async () => {
  const outcomes = new Set<string>();
  for (let count = 1, isCut = true; isCut; count += 2) {
    await using at = await scene({ mayFailOver: true });
    await at.stop("n1");
    for (const known of registersOn(at.n2)) await at.n2.registers.change(known, abandon);
    cutAfter(at, count);
    const restores = registersOn(at.n2).map((register) => ({ register, content: CONTENT, atMs: 1_000 }));
    // The wait for the old lease is not of interest.
    const isTaken = until("n2 has both", () => at.away.size > 0 || at.n2.notes.length === NAMES.length);
    const restoring = at.n2.volumes.restores.replaceAbandoned(restores).catch(() => {});
    await isTaken;
    isCut = at.away.size > 0;
    await at.stop("n2");
    await restoring;
    outcomes.add(await primaries(await at.start("n1", { users: at.users })));
  }
  assert.deepEqual([...outcomes], ["n1,n1", "n2,n2"]);
});

Deno.test("a move takes no volume of a group after its node has taken one back", async () => {
  await using at = await scene();
  await send(at);
  const n1 = await at.start("n1");
  await n1.volumes.requireCurrent([{ ...MOUNTS[0], name: "files" } as ContainerMount]);
  assert.deepEqual(await at.n2.volumes.handover.accept(NAMES, "n1"), []);
  assert.equal(await primaries(at.n3), "n1,n1");
});

Deno.test("a group that stays takes back the volumes that no workload mounts", async () => {
  await using at = await scene();
  await send(at);
  await at.n1.volumes.requireCurrent(MOUNTS);
  assert.equal((await at.n1.volumes.handover.describe("files", signal))?.epoch, 2);
});

Deno.test("the voters finish a transaction whose node is gone", async () => {
  await using at = await scene();
  await send(at);
  cutAfter(at, 5);
  await assert.rejects(at.n2.volumes.handover.accept(NAMES, "n1"), /no majority/);
  await at.stop("n1");
  const isLocked = (node: VolumeNode) => registersOn(node).some(({ joint }) => joint !== undefined);
  assert(isLocked(at.n3));
  (await at.open("n1")).registers.recovery.join();
  const n3 = await at.start("n3", { nowMs: () => Date.now() + 60_000 });
  await until("no register is locked", () => !isLocked(n3));
});

Deno.test("a step that is cut off ends alike for all volumes, also without most voters", async () => {
  const outcomes = new Set<string>();
  for (let count = 1, isCut = true; isCut; count += 2) {
    await using at = await scene();
    await send(at);
    await at.stop("n1");
    cutAfter(at, count);
    isCut = await at.n2.volumes.handover.accept(NAMES, "n1").then(() => false, () => true);
    await at.stop("n2");
    for (const known of registersOn(at.n3)) await at.n3.registers.force(known, (current) => current);
    outcomes.add(await primaries(at.n3));
  }
  assert.deepEqual([...outcomes], ["n1,n1", "n2,n2"]);
});

Deno.test("a completed volume shows the outcome of a step whose decision is lost", () => {
  const valueOf = (id: string, holder: string) =>
    firstValue({ id, name: id, createdAtMs: 1, holder, holderName: holder, copyId: holder }, []);
  const next = { ...valueOf("a", "n2"), stepId: "s" };
  const locked = { ...valueOf("a", "n1"), joint: { id: "s", volumes: ["a", "b"], isDecided: false, next } };
  assert.equal(decidedValue(locked, [locked, valueOf("b", "n1")]), undefined);
  const completed = { ...valueOf("b", "n2"), stepId: "s", priorLeaseMs: 9 };
  assert.deepEqual(decidedValue(locked, [locked, completed]), { ...next, priorLeaseMs: 9 });
});

Deno.test("a primary finishes a transaction most of whose voters were revoked", async () => {
  await using at = await scene();
  await send(at);
  cutAfter(at, 5);
  await assert.rejects(at.n2.volumes.handover.accept(NAMES, "n1"), /no majority/);
  for (const nodeId of ["n2", "n3"]) await at.stop(nodeId);
  at.n1.cluster.isRevoked = () => true;
  await until("n1 is the only voter", () => registersOn(at.n1).every(({ voters }) => voters.length === 1));
  assert.equal(await primaries(at.n1), "n1,n1");
});

Deno.test("rule 8: a transaction that other nodes keep undoing gives up", async () => {
  await using at = await scene();
  await send(at);
  const { records } = at.n2.registers, { publish } = records, { random } = Math;
  const steps = new Set<string>();
  records.publish = async (value) => {
    await publish.call(records, value);
    if (value.joint?.volumes.at(-1) !== value.id) return;
    steps.add(value.joint.id);
    await at.n3.registers.read(value);
  };
  using stack = new DisposableStack();
  stack.defer(() => Math.random = random);
  // No delays between the attempts.
  Math.random = () => 0;
  await assert.rejects(at.n2.volumes.handover.accept(NAMES, "n1"), /other nodes keep changing the volumes/);
  assert.deepEqual([steps.size, await primaries(at.n3)], [MAX_TRANSACTION_ATTEMPTS, "n1,n1"]);
});
