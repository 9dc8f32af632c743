import assert from "node:assert/strict";
import { seededRandom } from "../../../../gossip/random.ts";
import { WORKER_FAILOVER_MS, WORKER_LEASE_MS } from "../../../spec/failover.ts";
import { type SavedVotes, type VoteRequest, Votes, type VotesOptions } from "./votes.ts";

function voter(options: Partial<VotesOptions> = {}, saved: SavedVotes[] = []) {
  const votes = new Votes({
    startedMs: -Infinity,
    reachesAll: () => true,
    incarnationOf: () => 1n,
    isRevoked: () => false,
    ...options,
  });
  votes.restore(saved);
  let sequence = 0;
  const ask = (nodeId: string, nowMs: number, request: Partial<VoteRequest> = { wanted: ["cron"] }) => {
    const empty = { incarnation: 1n, sequence: ++sequence, held: [], wanted: [], isStopping: false };
    return votes.vote(nodeId, { ...empty, ...request }, nowMs).cron;
  };
  return Object.assign(ask, { save: (nowMs: number) => votes.save(nowMs) });
}

Deno.test("a vote stays with its node until the node releases it, or does not renew it", () => {
  const ask = voter();
  assert.equal(ask("a", 0), "a");
  assert.equal(ask("b", WORKER_FAILOVER_MS - 1), "a");
  assert.equal(ask("b", WORKER_FAILOVER_MS), "b");
  ask("b", WORKER_FAILOVER_MS, {});
  assert.equal(ask("a", WORKER_FAILOVER_MS), "a");
});

Deno.test("a late release does not undo a newer vote", () => {
  const ask = voter();
  ask("a", 0, { wanted: ["cron"], sequence: 8 });
  ask("a", 1, { sequence: 7 });
  assert.equal(ask("b", 2), "a");
});

Deno.test("the vote for a stopped agent lasts until that agent is back or its node is revoked", () => {
  for (const end of ["back", "revoked"]) {
    let state = "stopped";
    const options = { incarnationOf: () => state === "back" ? 2n : 1n, isRevoked: () => state === "revoked" };
    const before = voter(options);
    before("a", 0, { held: ["cron"], isStopping: true });
    const askers = [before, voter(options, before.save(50 * WORKER_FAILOVER_MS))];
    for (const ask of askers) assert.equal(ask("b", 100 * WORKER_FAILOVER_MS), "a");
    state = end;
    for (const ask of askers) {
      // The worker still runs, and the agent that is back has yet to ask for its lease.
      assert.equal(ask("b", 100 * WORKER_FAILOVER_MS), end === "back" ? "a" : "b");
      assert.equal(ask("b", 101 * WORKER_FAILOVER_MS), "b");
    }
  }
});

Deno.test("the vote of a stopped agent stays with its holder while nothing is known of that node", () => {
  const before = voter();
  before("a", 0);
  const saved = before.save(1);
  let incarnation = 0n;
  const ask = voter({ incarnationOf: () => incarnation }, saved);
  assert.equal(ask("b", 100 * WORKER_FAILOVER_MS), "a");
  assert.deepEqual(ask.save(100 * WORKER_FAILOVER_MS), saved);
  incarnation = 1n;
  assert.equal(ask("b", 101 * WORKER_FAILOVER_MS), "a");
  assert.equal(ask("b", 102 * WORKER_FAILOVER_MS), "b");
  assert.deepEqual(before.save(WORKER_FAILOVER_MS), []);
});

Deno.test("the vote of a stopped agent passes to a node that has got the lease meanwhile", () => {
  const ask = voter({ incarnationOf: () => 0n }, [{ nodeId: "a", keys: ["cron"], incarnation: 0 }]);
  assert.equal(ask("b", 0, { held: ["cron"] }), "b");
  assert.equal(ask("b", 1), "b");
});

Deno.test("while a member is unreachable, a restarted voter at first only renews leases", () => {
  const ask = voter({ startedMs: 0, reachesAll: () => false });
  assert.equal(ask("b", 1), undefined);
  assert.equal(ask("a", 2, { held: ["cron"] }), "a");
  ask("a", 3, {});
  assert.equal(ask("b", WORKER_FAILOVER_MS), "b");
});

Deno.test("no two nodes hold a lease at once, however requests are lost, delayed and reordered", () => {
  const ids = ["a", "b", "c", "d", "e"];
  let takeovers = 0;
  for (let seed = 0; seed < 50; seed++) {
    const random = seededRandom(seed);
    const voters = ids.map(() => voter());
    const nodes = ids.map((id) => ({ id, sequence: 0, endMs: 0 }));
    let inFlight: { atMs: number; arrive(nowMs: number): void }[] = [];
    let last = "";
    for (let nowMs = 0; nowMs < 20 * WORKER_FAILOVER_MS; nowMs += 500) {
      const node = nodes[random.int(nodes.length)];
      const [sequence, askedMs, isRelease] = [++node.sequence, nowMs, random.float() < 0.5];
      if (isRelease) node.endMs = 0;
      let granted = 0;
      for (const ask of voters.filter(() => random.float() < 0.8)) {
        const arrive = (atMs: number) => {
          if (ask(node.id, atMs, { sequence, wanted: isRelease ? [] : ["cron"] }) !== node.id) return;
          if (++granted * 2 > ids.length && node.sequence === sequence) {
            node.endMs = askedMs + WORKER_LEASE_MS;
          }
        };
        inFlight.push({ atMs: nowMs + (random.float() < 0.2 ? random.int(WORKER_LEASE_MS) : 0), arrive });
      }
      for (const { atMs, arrive } of inFlight) if (atMs <= nowMs) arrive(nowMs);
      inFlight = inFlight.filter(({ atMs }) => atMs > nowMs);
      const holders = nodes.filter(({ endMs }) => endMs > nowMs);
      assert(holders.length <= 1, `seed ${seed}: ${holders.map(({ id }) => id)} hold the lease`);
      if (holders.length === 1 && holders[0].id !== last) [last, takeovers] = [holders[0].id, takeovers + 1];
    }
  }
  assert(takeovers > 100, `the lease has changed hands only ${takeovers} times`);
});
