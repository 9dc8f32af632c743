import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/mod.ts";
import { minCopiesOf, overriddenCopies, PLAIN } from "../../volumes/core/mirroring.ts";
import type { Mirroring, Register } from "../../volumes/core/register.ts";
import { chosenCopiesOf, explicitMinimumOf, hasDefaultMinimum } from "../../volumes/core/spare.ts";
import { copiesAfterSet, type CopiesChoice, groupChanges } from "./mirror_settings.ts";
import { raiseDefaultMinimum, setCopies, setMinCopies, setSpare } from "./steps.ts";

const PRIMARY = { holder: "a", copyId: "a" };
const NO_DEFAULT = { copies: 1, minCopies: 0 };
const IN_SYNC = ["a", "b", "c"].map((id) => ({ id, nodeId: id, nodeName: id, isInSync: true }));

/** The volumes of a group by name. A volume that does not exist yet has no settings. */
type Group = Record<string, Mirroring | undefined>;

function changesFor(group: Group, request: CopiesChoice, byDefault = NO_DEFAULT) {
  const volumes = Object.entries(group).map(([name, mirroring]) => ({
    name,
    settings: mirroring && { ...mirroring, sizeBytes: 0 },
    isNew: mirroring === undefined,
    sizeBytes: 0,
  }));
  return groupChanges(volumes, { ...request, byDefault, isMinimumRequested: request.minCopies > 0 });
}

/** Returns the group after the start of a workload, in a cluster where every copy is in sync at once. */
function start(group: Group, request: CopiesChoice, byDefault = NO_DEFAULT): Group {
  const { changes, minimums } = changesFor(group, request, byDefault);
  return Object.fromEntries(
    Object.entries(group).map(([name, mirroring]) => {
      const settings = changes.get(name), minimum = minimums.get(name);
      if (mirroring === undefined && settings === undefined) return [name, undefined];
      let value = { ...PRIMARY, mirroring: { ...PLAIN, ...mirroring, copies: IN_SYNC } } as Register;
      if (settings) value = setCopies(PRIMARY, settings)(value)!;
      if (minimum) value = setMinCopies(PRIMARY, minimum)(value)!;
      return [name, (raiseDefaultMinimum(PRIMARY)(value) ?? value).mirroring];
    }),
  );
}

/** Returns the group once its primary has added the spares that are due. */
function withSpares(group: Group): Group {
  return Object.fromEntries(
    Object.entries(group).map(([name, mirroring]) => {
      const value = setSpare(PRIMARY, true)({ ...PRIMARY, mirroring } as Register);
      return [name, value ? raiseDefaultMinimum(PRIMARY)(value)!.mirroring : mirroring];
    }),
  );
}

/** Returns each volume's copies and minimum in force, such as "3/2". */
function shown(group: Group): string {
  return Object.values(group).map((mirroring) => `${mirroring?.wanted ?? 1}/${minCopiesOf({ mirroring })}`)
    .join(" ");
}

Deno.test("only a volume without an explicit minimum gets a spare", () => {
  const requests = [[2, 0], [3, 0], [2, 1], [2, 2], [3, 1], [1, 0]];
  assert.deepEqual(
    requests.map(([copies, minCopies]) => shown(start({ pg: undefined }, { copies, minCopies }))),
    ["3/2", "3/2", "2/1", "2/2", "3/1", "1/1"],
  );
  const none = { copies: 0, minCopies: 0 };
  assert.equal(shown(start({ pg: undefined }, none, { copies: 2, minCopies: 0 })), "3/2");
  assert.equal(shown(start({ pg: undefined }, none, { copies: 2, minCopies: 1 })), "2/1");
});

Deno.test("a volume of 0.5.0 starts unchanged, and a new volume of its group is like it", () => {
  for (const [minCopies, expected] of [[0, "2/1 2/1"], [1, "2/1 2/1"], [2, "2/2 2/2"]] as const) {
    const old = { ...PLAIN, wanted: 2, requested: 2, minCopies }, request = { copies: 2, minCopies: 0 };
    assert.deepEqual(changesFor({ old }, request), { changes: new Map(), minimums: new Map() });
    const group = start({ old, added: undefined }, request);
    assert.deepEqual([shown(group), hasDefaultMinimum(group.added)], [expected, minCopies === 0]);
  }
});

Deno.test("a volume whose defaults 0.5.0 has dropped stays safe, without a warning", () => {
  const request = { copies: 2, minCopies: 0 };
  const mirroring = { ...start({ pg: undefined }, request).pg!, defaultsFor: undefined };
  assert.equal(shown(start({ pg: mirroring }, request)), "3/2");
  assert.equal(overriddenCopies([{ ...PRIMARY, mirroring } as Register], { volumeCopies: 2 }), undefined);
});

Deno.test("volume set --copies alone never weakens a minimum that the owner has set", () => {
  const after = (minCopies: number, requestedMin: number) =>
    copiesAfterSet({ ...PLAIN, wanted: 3, minCopies }, { copies: 2, minCopies: 0, requestedMin }).defaultsFor;
  assert.deepEqual([after(0, 0), after(1, 0), after(1, 1), after(2, 0)], [2, 2, undefined, undefined]);
});

Deno.test("after any deployments, a group has one setting, which a restart keeps", () => {
  for (let seed = 1; seed <= 300; seed++) {
    const random = seededRandom(seed), upTo = (most: number) => random.int(most + 1);
    let group: Group = { first: undefined };
    for (let round = 0; round < 8; round++) {
      const copies = 1 + upTo(2), request = { copies, minCopies: upTo(1) * upTo(Math.min(copies, 2)) };
      if (upTo(2) === 0) group[`added${round}`] = undefined;
      group = withSpares(start(group, request));
      const context = `seed ${seed}, round ${round}: ${JSON.stringify(request)} gives ${shown(group)}`;
      assert.equal(new Set(shown(group).split(" ")).size, 1, context);
      assert.equal(shown(start(group, request)), shown(group), context);
      for (const each of Object.values(group)) {
        assert.equal(chosenCopiesOf(each), copies, context);
        if (copies > 1 && request.minCopies > 0) {
          assert.equal(explicitMinimumOf(each), request.minCopies, context);
        }
        if (copies > 1 && request.minCopies === 0) assert.equal(minCopiesOf({ mirroring: each }), 2, context);
      }
    }
  }
});
