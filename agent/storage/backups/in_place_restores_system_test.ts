import assert from "node:assert/strict";
import { cannot, RuntimeError } from "../../../runtime/lib/errors.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { untilAborted } from "../../../runtime/lib/async.ts";
import { until } from "../../../tests/support/until.ts";
import { type VolumeNode, volumeScene } from "../volumes/testing.ts";
import { InPlaceRestores } from "./in_place_restores.ts";
import { type Connect, takePart } from "./lockstep.ts";
import { isReplaced, takeBack } from "../volumes/core/epochs.ts";

const AT_MS = 1_000;
/** Names of the volumes, by their primary. */
const VOLUMES: Record<string, string[]> = { n1: ["db"], n2: ["files", "logs"] };
/** The places at which a test can intervene, in the order of a restore. */
const STEPS = ["fill", "suspend", "offered", "committed", "set aside", "resume"] as const;
type Step = typeof STEPS[number];

/** Two primaries and a third voter. Their volumes have the text "new", and their backups "old". */
async function scene() {
  const at = await volumeScene();
  const nodes = new Map<string, VolumeNode & { inPlace: InPlaceRestores; killed: AbortController }>();
  const hooks: { on?: (nodeId: string, step: Step) => Promise<void> | void } = {};
  const suspended = new Set<string>();
  const unreachable = (nodeId: string) => new RuntimeError("unavailable", `Cannot reach node "${nodeId}"`);
  const connect: Connect = async function* (nodeId, { orders, signal }) {
    const { inPlace, killed } = nodes.get(nodeId)!;
    const reports = takePart(orders, {
      work: ({ order }, participant) =>
        order.case === "restore" ? inPlace.takePart(order.value, participant) : assert.fail(),
      signal,
    });
    for (let next; !(next = await untilAborted(reports.next(), killed.signal)).done;) yield next.value;
  };
  const start = async (nodeId: string) => {
    const node = await at.open(nodeId);
    const killed = new AbortController();
    const reach = async (step: Step) =>
      await (killed.signal.aborted ? new Promise<void>(() => {}) : hooks.on?.(nodeId, step));
    const { store, volumes: { replacements } } = node;
    const after = <A extends unknown[], R>(step: Step, work: (...args: A) => Promise<R>) => (...args: A) =>
      work(...args).then((result) => reach(step).then(() => result));
    const finish = replacements.finish.bind(replacements);
    replacements.offer = after("offered", replacements.offer.bind(replacements));
    replacements.finish = (...args) => reach("committed").then(() => finish(...args));
    store.rename = after("set aside", store.rename.bind(store));
    const inPlace = new InPlaceRestores({
      restores: { awaitReadable: () => Promise.resolve([]) },
      offsite: { openBackup: () => assert.fail() },
      nodeId,
      manager: {
        stopVolumeUsers: () => reach("suspend").then(() => void suspended.add(nodeId)),
        resumeUsers: () => reach("resume").then(() => void suspended.delete(nodeId)),
        awaitUsers: () => Promise.resolve([]),
        volumes: () => assert.fail(),
        usersOf: () => assert.fail(),
        whilePaused: () => assert.fail(),
      },
      replacements,
      copies: node.volumes.copies,
      volumeRecords: node.registers.records,
      restorer: {
        open: () => Promise.resolve({ atMs: AT_MS, content: contentWith("old", () => reach("fill")) }),
      },
      backups: {
        whileLocked: (_names, { work }) => work(),
        restored() {},
      },
      connect,
      log: silentLog,
    });
    nodes.set(nodeId, { ...node, inPlace, killed });
    const proceed = await inPlace.load();
    await node.volumes.join(node.cluster);
    proceed();
  };
  for (const nodeId of ["n1", "n2", "n3"]) await start(nodeId);
  for (const [nodeId, names] of Object.entries(VOLUMES)) {
    for (const name of names) await nodes.get(nodeId)!.volumes.create(name, contentWith("new"));
  }
  const registers = () =>
    nodes.get("n3")!.registers.records.registers().filter(({ name }) => !name.includes("-"));
  await until("each volume has three voters", () => registers().every(({ voters }) => voters.length === 3));
  const firstCopies = registers().map(({ copyId }) => copyId);
  const primaries = Object.fromEntries(registers().map(({ id, holder }) => [id, holder]));

  /** Returns the texts that workloads on a node would get, with `-` for a volume that they cannot mount. */
  const textsOn = async (nodeId: string) => {
    const { volumes, store } = nodes.get(nodeId)!;
    const texts = VOLUMES[nodeId].map((name) =>
      volumes.requireCurrent([{ type: "volume", name, target: "/data", isReadOnly: false }])
        .then(() => Deno.readTextFile(`${store.dataPath(name)}/text`), () => "-")
    );
    return (await Promise.all(texts)).join();
  };
  return {
    away: at.away,
    nodes,
    hooks,
    suspended,
    start,
    textsOn,
    registers,
    restore: (signal = new AbortController().signal) =>
      nodes.get("n3")!.inPlace.lead(primaries, { atMs: AT_MS, signal }),
    /** Lets the agent of a node die when it reaches a step. */
    killAt(victim: string, wanted: Step): Promise<void> {
      const { promise, resolve } = Promise.withResolvers<void>();
      hooks.on = (nodeId, step) => {
        if (nodeId !== victim || step !== wanted) return;
        hooks.on = undefined;
        nodes.get(victim)!.killed.abort(unreachable(victim));
        nodes.delete(victim);
        suspended.delete(victim);
        resolve(at.stop(victim));
        return new Promise(() => {});
      };
      return promise;
    },
    /** Waits until the restore has left nothing but volumes, and checks that all have this text. */
    async hasEnded(text: "old" | "new", nodeIds = Object.keys(VOLUMES)) {
      for (const nodeId of nodeIds) {
        const { store, volumes } = nodes.get(nodeId)!;
        const names = VOLUMES[nodeId];
        await until(`${nodeId} has ended the restore`, async () => {
          const entries = await Array.fromAsync(Deno.readDir(store.dir));
          return !suspended.has(nodeId) && !entries.some(({ name }) => name.startsWith(".restore"));
        });
        assert.equal(await textsOn(nodeId), names.map(() => text).join());
        const aside = () => volumes.list().then((all) => all.filter(({ name }) => !names.includes(name)));
        await until(
          "the replaced data is kept",
          async () => (await aside()).length === (text === "old" ? names.length : 0),
        );
        for (const { path } of await aside()) assert.equal(await Deno.readTextFile(`${path}/text`), "new");
        assert.deepEqual(
          registers().filter(({ holder }) => holder === nodeId).map((
            { copyId, restoredAtMs },
          ) => [firstCopies.includes(copyId), restoredAtMs]),
          names.map(() => text === "old" ? [false, AT_MS] : [true, 0]),
        );
      }
    },
    async [Symbol.asyncDispose]() {
      for (const { inPlace } of nodes.values()) await inPlace[Symbol.asyncDispose]();
      await at[Symbol.asyncDispose]();
    },
  };
}

function contentWith(text: string, before = () => Promise.resolve()) {
  const fill = async (dir: string) => {
    await Deno.mkdir(`${dir}/data`);
    await before();
    await Deno.writeTextFile(`${dir}/data/text`, text);
  };
  return { workload: "", target: "", fill };
}

Deno.test("a restore in place begins the next epoch, and keeps the replaced data", async () => {
  await using at = await scene();
  at.hooks.on = (_nodeId, step) => {
    if (step === "fill") assert.equal(at.suspended.size, 0, "the workloads run while the data is copied");
  };
  const { keptAs, problems } = await at.restore();
  assert.deepEqual(problems, []);
  assert.match(Object.values(keptAs).sort().join(), /^db-[0-9-]{15},files-[0-9-]{15},logs-[0-9-]{15}$/);
  await at.hasEnded("old");
  assert.deepEqual(at.registers().map(({ epoch }) => epoch), [2, 2, 2]);
  assert(at.nodes.get("n1")!.notes.some((text) => text.startsWith('volume "db" is restored as of 1970')));
  assert.deepEqual(at.nodes.get("n1")!.evicted, []);
});

Deno.test("all volumes are restored or none, at whichever step a primary dies", async (t) => {
  for (const step of STEPS) {
    await t.step(step, async () => {
      await using at = await scene();
      const isDecided = STEPS.indexOf(step) >= STEPS.indexOf("committed");
      const killed = at.killAt("n2", step);
      await assert.rejects(
        at.restore(),
        isDecided ? /for all volumes or for none/ : /: Cannot reach node "n2"$/,
      );
      await killed;
      if (isDecided) assert.notEqual(await at.textsOn("n1"), "new");
      // The other primary does not wait for it.
      await at.hasEnded(isDecided ? "old" : "new", ["n1"]);
      await at.start("n2");
      if (isDecided) assert.doesNotMatch(await at.textsOn("n2"), /new/);
      await at.hasEnded(isDecided ? "old" : "new");
    });
  }
});

Deno.test("a restore needs its client only until all primaries have the data", async (t) => {
  for (const [wanted, text] of [["fill", "new"], ["suspend", "old"]] as const) {
    await t.step(wanted, async () => {
      await using at = await scene();
      const client = new AbortController(), reached = new Set<string>();
      at.hooks.on = (nodeId, step) => {
        if (step === wanted && reached.add(nodeId).size === 2) client.abort();
      };
      await assert.rejects(at.restore(client.signal));
      await at.hasEnded(text);
    });
  }
});

Deno.test("a restore changes nothing if a primary cannot take part", async (t) => {
  for (const wanted of ["fill", "suspend"]) {
    await t.step(wanted, async () => {
      await using at = await scene();
      at.hooks.on = (nodeId, step) => {
        if (nodeId === "n2" && step === wanted) {
          throw cannot("go on", "precondition", "it refuses");
        }
      };
      await assert.rejects(at.restore(), /: Cannot go on: it refuses$/);
      await at.hasEnded("new");
    });
  }
  await t.step("without a majority", async () => {
    await using at = await scene();
    at.away.add("n2");
    await assert.rejects(at.restore(), /no majority of the 3 nodes/);
    await at.hasEnded("new");
  });
});

Deno.test("no volume is restored if one begins another epoch after its offer", async () => {
  await using at = await scene();
  at.hooks.on = async (nodeId, step) => {
    if (nodeId !== "n2" || step !== "offered") return;
    const known = at.registers().find(({ name }) => name === "logs")!;
    await at.nodes.get("n3")!.registers.change(known, takeBack(known));
  };
  await assert.rejects(at.restore(), /has changed its node or its copies meanwhile; repeat the restore$/);
  await at.hasEnded("new");
});

Deno.test("a restore that loses a volume during the copy says what to do", async () => {
  await using at = await scene();
  at.hooks.on = async (nodeId, step) => {
    if (nodeId !== "n2" || step !== "fill") return;
    const known = at.registers().find(({ name }) => name === "logs")!;
    await at.nodes.get("n3")!.registers.change(known, (current) => ({ ...current, holder: "n3" }));
  };
  await assert.rejects(at.restore(), /"logs": it no longer belongs to this node; .* try again$/);
});

Deno.test("the backups of replaced data stay marked after a restore is acknowledged", async () => {
  await using at = await scene();
  const replacedAt = (atMs: number) => at.registers().filter((register) => isReplaced(register, atMs));
  assert.deepEqual(replacedAt(AT_MS + 1), []);
  await at.restore();
  await at.hasEnded("old");
  for (const register of at.registers()) await at.nodes.get("n3")!.volumes.restores.acknowledge(register);
  assert.deepEqual([AT_MS, AT_MS + 1, Date.now() + 1].map(replacedAt), [[], at.registers(), []]);
});
