import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { DEADLINE_MS } from "../../../tests/support/until.ts";
import { catchUp } from "./catch_up.ts";
import { memberDigest } from "./member_records.ts";
import { listenForEnrolment, TestMember } from "./test_member.ts";

/** Members of a cluster, of which `away` returns. `stranger` was never enrolled. */
async function cluster() {
  const names = ["n1", "n2", "n3", "away", "stranger"] as const;
  const nodes = await Promise.all(names.map(() => TestMember.open()));
  const [n1, n2, n3, away, stranger] = nodes;
  const named = (ids: readonly string[]) => names.filter((_, i) => ids.includes(nodes[i].id));

  /** Lets `away` ask these members; "down" stands for one that does not answer. Returns what it believes afterwards. */
  async function ask(...members: (TestMember | "down")[]) {
    await using stack = new AsyncDisposableStack();
    const addresses = [];
    for (const member of members) {
      const port = member === "down"
        ? listenForEnrolment((socket) => socket.destroy())
        // A modified agent answers those whom it claims to have revoked.
        : member.serve(member === n3 ? { enrolled: ADMITS_ALL } : {});
      addresses.push(stack.use(await port).address);
    }
    const { answers, isRevoked, disputed } = await catchUp(addresses, {
      node: { id: away.id, name: "away" },
      identity: away.identity,
      recordsDigest: memberDigest(away.records),
      keysId: { version: 0n, digest: 0n },
      isMember: away.isMember,
      isDenied: away.isDenied,
      merge: (records) => away.records.merge(records),
      signal: AbortSignal.timeout(DEADLINE_MS),
      log: silentLog,
    });
    return {
      keysOf: named(answers.map(({ nodeId }) => nodeId)),
      denied: named(nodes.map(({ id }) => id).filter(away.isDenied)),
      disputed: named(disputed),
      isRevoked,
    };
  }
  return { n1, n2, n3, away, stranger, ask };
}

const ADMITS_ALL = {
  isDenied: () => false,
  provedKey: () => undefined,
  hasUseFor: () => true,
  isMember: () => true,
  redeem: () => Promise.resolve(undefined),
};
const NOTHING = { keysOf: [], denied: [], disputed: [], isRevoked: false };
const WITHOUT_N3 = { ...NOTHING, keysOf: ["n1", "n2"], denied: ["n3"] };

Deno.test("one member's report of a revocation is enough to ignore the revoked node", async () => {
  const { n1, n2, n3, ask } = await cluster();
  await n1.deny(n3);
  assert.deepEqual(await ask(n1, n2, n3), WITHOUT_N3);
});

Deno.test("a node learns of its own revocation from any member", async () => {
  const { n1, n2, away, ask } = await cluster();
  await n1.deny(away);
  assert.deepEqual(await ask(n1, n2), { ...NOTHING, keysOf: ["n2"], isRevoked: true });
});

Deno.test("a revoked node is trusted while no other member answers", async () => {
  const { n1, n3, ask } = await cluster();
  await n3.deny(n1);
  assert.deepEqual(await ask("down", "down", n3), { ...NOTHING, keysOf: ["n3"], denied: ["n1"] });
});

Deno.test("a revoked node cannot revoke a member that returns", async () => {
  const { n1, n2, n3, away, ask } = await cluster();
  await n1.deny(n3);
  await n3.deny(away);
  assert.deepEqual(await ask(n1, n2, n3), WITHOUT_N3);
});

Deno.test("a revoked node cannot make a member that returns distrust the majority", async () => {
  const { n1, n2, n3, ask } = await cluster();
  await n2.records.merge([await n1.deny(n3)]);
  for (const member of [n1, n2]) await n3.deny(member);
  assert.deepEqual(await ask(n1, n2, n3), WITHOUT_N3);
});

Deno.test("a revoked node gains nothing by signing denials with another identity", async () => {
  const { n1, n2, n3, away, stranger, ask } = await cluster();
  await n2.records.merge([await n1.deny(n3)]);
  await n3.records.merge(await Promise.all([n1, n2, away].map((member) => stranger.deny(member))));
  assert.deepEqual(await ask(n1, n2, n3), WITHOUT_N3);
});

Deno.test("a revoked node cannot replace its denial by one that would be dropped", async () => {
  const { n1, n2, n3, away, ask } = await cluster();
  await n1.deny(n3);
  for (const _ of [1, 2]) await n3.deny(n3);
  assert.deepEqual(await ask(n1, n2, n3), WITHOUT_N3);
  await away.records.dropOf(n3.id);
  assert(away.isDenied(n3.id));
});

Deno.test("a denial by a revoked node has no effect when another member passes it on", async () => {
  const { n1, n2, n3, stranger, ask } = await cluster();
  await n1.deny(n3);
  await n2.records.merge([await n3.deny(stranger)]);
  assert.deepEqual(await ask(n1, n2, "down"), WITHOUT_N3);
});

Deno.test("a denial by a node that is known as revoked discredits no member", async () => {
  const { n1, n2, n3, away, ask } = await cluster();
  await away.records.merge([await n1.deny(n3)]);
  await n2.records.merge([await n3.deny(n1)]);
  assert.deepEqual(await ask(n1, n2), WITHOUT_N3);
});

Deno.test("without a majority, nodes that revoke each other change nothing", async () => {
  const { n1, n2, n3, away, ask } = await cluster();
  await n2.records.merge([await n1.deny(n3)]);
  for (const member of [n1, away]) await n3.deny(member);
  const undecided = { ...NOTHING, disputed: ["n1", "n3"] };
  assert.deepEqual(await ask(n1, n3), undecided);
  assert.deepEqual(await ask("down", n2, n3), undecided, "n2 reports what n1 has signed");
  assert.deepEqual(await ask(n1, n2, n3, "down"), undecided, "members that are down count");
  assert.deepEqual(await ask(n1, "down"), { ...WITHOUT_N3, keysOf: ["n1"] }, "once n3 is blocked");
});
