import assert from "node:assert/strict";
import { WORKER_FAILOVER_MS } from "../../../spec/failover.ts";
import { type VoteRequest, Votes, type VotesOptions } from "./votes.ts";

const RELEASE: Partial<VoteRequest> = { keys: [] };
const PIN: Partial<VoteRequest> = { pinned: ["cron"] };

/** Returns a voter. Its `ask` returns who has the vote on the key "cron". */
function voter(options: Partial<VotesOptions> = {}) {
  const votes = new Votes({ saved: [], startedMs: 0, isRevoked: () => false, ...options });
  const disk = { isFull: false };
  let sequence = 0;
  const ask = (nodeId: string, nowMs: number, fields: Partial<VoteRequest> = {}) => {
    const request = { incarnation: 1n, sequence: ++sequence, keys: ["cron"], pinned: [], ...fields };
    votes.vote(nodeId, request, nowMs);
    if (!disk.isFull) votes.snapshot(nowMs).saved();
    return votes.holders(nodeId, request).cron;
  };
  return { ask, votes, disk };
}

Deno.test("a vote stays with its node until the node releases it, or does not renew it", () => {
  const { ask } = voter();
  assert.equal(ask("a", 0), "a");
  assert.equal(ask("b", WORKER_FAILOVER_MS - 1), "a");
  assert.equal(ask("b", WORKER_FAILOVER_MS), "b");
  ask("b", WORKER_FAILOVER_MS, RELEASE);
  assert.equal(ask("a", WORKER_FAILOVER_MS), "a");
});

Deno.test("a late release does not undo a newer vote", () => {
  const { ask } = voter();
  ask("a", 0, { incarnation: 2n, sequence: 8 });
  ask("a", 1, { ...RELEASE, incarnation: 2n, sequence: 7 });
  ask("a", 1, { ...RELEASE, incarnation: 1n, sequence: 9 });
  assert.equal(ask("b", 2), "a");
});

Deno.test("a pinned vote lasts until its node unpins it or is revoked", () => {
  for (const end of ["unpinned", "revoked"]) {
    let isRevoked = false;
    const { ask } = voter({ isRevoked: () => isRevoked });
    ask("a", 0, PIN);
    assert.equal(ask("b", 100 * WORKER_FAILOVER_MS), "a");
    if (end === "revoked") isRevoked = true;
    else ask("a", 100 * WORKER_FAILOVER_MS);
    assert.equal(ask("b", 100 * WORKER_FAILOVER_MS), end === "revoked" ? "b" : "a");
    assert.equal(ask("b", 101 * WORKER_FAILOVER_MS), "b");
  }
});

Deno.test("the next agent keeps a stored vote for the time of a lease, and a pinned one for ever", () => {
  for (const fields of [{}, PIN]) {
    const before = voter();
    before.ask("a", 0, fields);
    const { ask } = voter({ saved: before.votes.list(0), startedMs: WORKER_FAILOVER_MS });
    assert.equal(ask("b", 2 * WORKER_FAILOVER_MS - 1), "a");
    assert.equal(ask("b", 2 * WORKER_FAILOVER_MS), fields === PIN ? "a" : "b");
  }
});

Deno.test("a voter whose disk is full renews its votes, but neither gives nor pins one", () => {
  const { ask, disk } = voter();
  disk.isFull = true;
  assert.equal(ask("a", 0), undefined);
  disk.isFull = false;
  assert.equal(ask("a", 1), "a");
  disk.isFull = true;
  assert.equal(ask("a", 2, { keys: ["cron", "other"] }), "a");
  assert.equal(ask("a", 3, PIN), undefined);
});
