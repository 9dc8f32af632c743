import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { firstValue } from "../volumes/core/epochs.ts";
import { minCopiesOf, PLAIN } from "../volumes/core/mirroring.ts";
import type { Mirroring, Register, Update } from "../volumes/core/register.ts";
import type { MirrorContext } from "./context.ts";
import { Spares } from "./spares.ts";

const DATA_BYTES = 1_000;
const DEFAULTS = { wanted: 3, defaultsFor: 2, minCopies: 2 };

/**
 * Returns a volume on n1 that has copies on `inSync`, and its `Spares`. `free` has the free bytes of the other
 * live nodes, or undefined for one that does not respond. Any further node of a copy is revoked.
 */
function scene(
  settings: Partial<Mirroring>,
  { inSync, free, awayCount = 0 }: {
    inSync: string[];
    free: Record<string, number | undefined>;
    awayCount?: number;
  },
) {
  const copies = inSync.map((id) => ({ id, nodeId: id, nodeName: id, isInSync: true }));
  const own = { id: "pg", name: "pg", createdAtMs: 1, holder: "n1", holderName: "n1", copyId: "n1" };
  const state: { value: Register } = {
    value: { ...firstValue(own, []), mirroring: { ...PLAIN, ...settings, copies } },
  };
  const live = ["n1", ...Object.keys(free)];
  const spares = new Spares(fake<MirrorContext>({
    nodeId: "n1",
    signal: new AbortController().signal,
    files: { get: () => ({ usage: () => Promise.resolve({ allocatedBytes: DATA_BYTES }) }) },
    groups: {
      own: () => state.value,
      around: () => ["pg"],
      of: () => ({ key: "db", volumes: [state.value] }),
    },
    registers: {
      records: { registers: () => [state.value], homes: { groupWith: () => undefined } },
      change: (_: Register, update: Update) =>
        Promise.resolve(state.value = update(state.value) ?? state.value),
    },
    nodes: {
      candidates: () => live.map((id) => ({ id })),
      isLive: (id: string) => live.includes(id),
      canStore: (id: string) => live.includes(id),
      isRevoked: (id: string) => !live.includes(id),
      isLeaving: () => false,
      awayCount: () => awayCount,
      room: ({ nodeId }: { nodeId: string }) => Promise.resolve(free[nodeId]),
      fit({ nodeId }: { nodeId: string }, { neededBytes }: { neededBytes: number }) {
        const bytes = free[nodeId];
        return Promise.resolve(bytes === undefined ? "unknown" : bytes < neededBytes ? "refuses" : "fits");
      },
    },
  }));
  return { spares, state };
}

Deno.test("a lost copy lowers the minimum only if no member could replace it", async () => {
  const minimumWith = async (n4: number | undefined, awayCount = 0) => {
    const { spares, state } = scene(DEFAULTS, { inSync: ["n1", "n2", "n3"], free: { n2: 0, n4 }, awayCount });
    await spares.beforeRepair(state.value);
    return minCopiesOf(state.value);
  };
  assert.equal(await minimumWith(DATA_BYTES - 1), 1);
  assert.equal(await minimumWith(DATA_BYTES), 2);
  assert.equal(await minimumWith(undefined), 2, "a node does not respond");
  assert.equal(await minimumWith(0, 1), 2, "a node is away");
});

Deno.test("recovered volumes need room as whole groups, beside the groups that fit", async () => {
  const { spares, state } = scene(DEFAULTS, { inSync: ["n1"], free: { n2: 2_500, n3: 2_500 } });
  const withoutRoom = async (...groups: string[][]) => {
    const sized = groups.map((names) =>
      names.map((name) => ({ value: { ...state.value, name }, dataBytes: DATA_BYTES }))
    );
    return (await spares.withoutRoom(sized)).map(({ value }) => value.name);
  };
  assert.deepEqual(await withoutRoom(["a", "b"]), []);
  assert.deepEqual(await withoutRoom(["a", "b", "c"], ["d"]), ["a", "b", "c"]);
  assert.deepEqual(await withoutRoom(["a"], ["b", "c"], ["d"]), ["b", "c"]);
});

Deno.test("full disks alone never lower the minimum", async () => {
  const { spares, state } = scene(DEFAULTS, { inSync: ["n1", "n2"], free: { n2: 0, n3: 0 } });
  await spares.beforeRepair(state.value);
  await spares.review(state.value);
  assert.equal(minCopiesOf(state.value), 2);
});

Deno.test("a spare is added only with headroom, and withdrawn if it never fits", async () => {
  const wantedAfter = async (wanted: number, n3: number) => {
    const { spares, state } = scene(
      { wanted, defaultsFor: 2 },
      { inSync: ["n1", "n2"], free: { n2: 0, n3 } },
    );
    await spares.review(state.value);
    return state.value.mirroring!.wanted;
  };
  assert.deepEqual([await wantedAfter(2, DATA_BYTES), await wantedAfter(2, 2 * DATA_BYTES)], [2, 3]);
  assert.deepEqual([await wantedAfter(3, DATA_BYTES - 1), await wantedAfter(3, DATA_BYTES)], [2, 3]);
});

Deno.test("a copy leaves a disk that fills up, if another node has room", async () => {
  const crampedWith = async (n4: number) => {
    const { spares, state } = scene(DEFAULTS, {
      inSync: ["n1", "n2", "n3"],
      free: { n2: DATA_BYTES, n3: 10, n4 },
    });
    await spares.review(state.value);
    return spares.crampedNodeOf("db");
  };
  assert.deepEqual([await crampedWith(2 * DATA_BYTES), await crampedWith(DATA_BYTES)], ["n3", undefined]);
});
