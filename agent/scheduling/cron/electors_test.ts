import assert from "node:assert/strict";
import { RunVoteService } from "../../../proto/gen/hypercore/v1/schedule_pb.ts";
import { fake, fakeClients } from "../../../tests/support/fake.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { Electors, MAX_ELECTORS, RunVotes } from "./electors.ts";

/** Creates the electors of `count` members that reach each other, except for the `dead` first ones. */
async function cluster(dir: string, { count, dead = 0 }: { count: number; dead?: number }) {
  const ids = Array.from({ length: count }, (_, i) => `node-${i}`);
  const asked = new Set<string>();
  const votes = new Map<string, RunVotes>();
  for (const id of ids) votes.set(id, await RunVotes.open(`${dir}/${count}-${id}`));
  const all = ids.map((nodeId) =>
    new Electors({
      nodeId,
      config: { quorum: "majority" },
      core: {
        hasMajority: true,
        electorate: () => ids,
        headcount: { alive: count, known: count },
        nodes: () =>
          ids.map((id) => (fake<NodeSummary>({
            id,
            isSelf: id === nodeId,
            life: ids.indexOf(id) < dead ? "failed" : "live",
            member: { tags: { hc: "1" } },
          }))),
      },
      network: {
        client: fakeClients(RunVoteService, (id) => ({
          vote: async ({ scheduleId, dueMs }: { scheduleId: string; dueMs: bigint }) => {
            asked.add(id);
            if (ids.indexOf(id) < dead) throw new Error("unreachable");
            return await votes.get(id)!.vote(scheduleId, { dueMs: Number(dueMs), nodeId }, 0);
          },
        })),
      },
      runVotes: votes.get(nodeId)!,
      scheduleClock: () => 0,
      log: silentLog,
    })
  );
  return { live: all.slice(dead), asked };
}

Deno.test("of all members that ask at the same time one may start the run, if most electors vote", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-electors-" });
  await using _dir = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  for (
    const [options, expected] of [
      [{ count: 1 }, 1],
      [{ count: 2 }, 1],
      [{ count: 2, dead: 1 }, 0],
      [{ count: 5, dead: 2 }, 1],
      [{ count: 5, dead: 3 }, 0],
      [{ count: 30 }, 1],
    ] as const
  ) {
    const { live, asked } = await cluster(dir, options);
    for (const schedule of ["a", "b", "c"]) {
      asked.clear();
      const objections = await Promise.all(live.map((each) => each.objection(schedule, 0)));
      const allowed = objections.filter((objection) => objection === undefined).length;
      assert.equal(allowed, expected, `${JSON.stringify(options)}: ${objections}`);
      assert.ok(asked.size <= MAX_ELECTORS);
    }
  }
});
