import assert from "node:assert/strict";
import { memoryStore } from "../records/testing.ts";
import { EnrolledNodes, type EnrolledNodesOptions, MAX_JOIN_TOKENS } from "./enrolled_nodes.ts";
import { joinTokenKey, joinTokenText, parseJoinToken } from "./join_token.ts";

async function nodes(parts: Partial<EnrolledNodesOptions> = {}): Promise<EnrolledNodes> {
  return new EnrolledNodes({
    records: await memoryStore(),
    secrets: { exist: true },
    allowsOriginals: false,
    reserve: () => Promise.resolve(true),
    isFrom: () => false,
    nowMs: () => 1_000,
    ...parts,
  });
}

const joiner = (id: string) => ({ joiner: { id, name: `name-${id}` }, isProved: () => true });

Deno.test("rule 8: the number of join tokens is limited, without expired ones", async () => {
  let nowMs = 0;
  const enrolled = await nodes({ nowMs: () => nowMs });
  for (let n = 0; n < MAX_JOIN_TOKENS; n++) await enrolled.createToken({ ttlMs: 10, uses: 1 });
  await assert.rejects(enrolled.createToken({ ttlMs: 10, uses: 1 }), /there are 256 already; remove some$/);
  nowMs = 10;
  assert.deepEqual(enrolled.tokens(), []);
  await enrolled.createToken({ ttlMs: 10, uses: 1 });
  assert.equal(enrolled.tokens().length, 1);
});

Deno.test("a join token enrols its number of nodes, and a node that repeats its request", async () => {
  const enrolled = await nodes();
  const token = await enrolled.createToken({ ttlMs: 10, uses: 2 });
  assert.deepEqual(parseJoinToken(joinTokenText(token)), token);
  assert.equal(await enrolled.redeem(token.id, { ...joiner("a"), isProved: () => false }), undefined);
  for (const id of ["a", "b", "a"]) {
    assert.deepEqual(await enrolled.redeem(token.id, joiner(id)), joinTokenKey(token));
  }
  assert.equal(await enrolled.redeem(token.id, joiner("c")), undefined);
  assert.deepEqual(["a", "b", "c"].map((id) => enrolled.isMember(id)), [true, true, false]);
  await enrolled.deny(enrolled.find("name-a"));
  assert.equal(enrolled.isMember("a"), false);
  assert.equal(await enrolled.redeem(token.id, joiner("b")), undefined, "a revocation removes the tokens");
});

Deno.test("a member that has learned only of a revocation refuses the join tokens from before it", async () => {
  const records = await memoryStore();
  const enrolled = await nodes({ records });
  const before = await enrolled.createToken({ ttlMs: 10, uses: 1 });
  await records.put("denied/a", new Uint8Array());
  assert.equal(await enrolled.redeem(before.id, joiner("b")), undefined);
  const after = await enrolled.createToken({ ttlMs: 10, uses: 1 });
  assert.deepEqual(await enrolled.redeem(after.id, joiner("b")), joinTokenKey(after));
});

Deno.test("a use of a token that another member has reserved does not count here", async () => {
  const reserved: string[] = [];
  const enrolled = await nodes({
    reserve(key) {
      reserved.push(key);
      return Promise.resolve(!key.endsWith("/0"));
    },
  });
  const [one, two] = [1, 2].map((uses) => enrolled.createToken({ ttlMs: 10, uses }));
  assert.equal(await enrolled.redeem((await one).id, joiner("a")), undefined);
  assert.notEqual(await enrolled.redeem((await two).id, joiner("a")), undefined);
  assert.deepEqual(reserved.map((key) => key.slice(-2)), ["/0", "/0", "/1"]);
});

Deno.test("a name that several members have had does not select one of them", async () => {
  const enrolled = await nodes();
  for (const id of ["a", "b"]) await enrolled.enrol({ id, name: "n1" });
  assert.throws(() => enrolled.find("n1"), /Cannot find node "n1": it could be any of a, b; give the id$/);
  assert.deepEqual(enrolled.find("b"), { id: "b", name: "n1" });
  await enrolled.deny(enrolled.find("a"));
  assert.deepEqual(enrolled.find("n1"), { id: "b", name: "n1" }, "a revoked node does not hide a member");
  await enrolled.deny(enrolled.find("n1"));
  assert.deepEqual(enrolled.find("a"), { id: "a", name: "n1" }, "a revocation can be repeated");
});

Deno.test("an invalid record of a member does not prevent the revocation of its writer", async () => {
  const records = await memoryStore();
  const enrolled = await nodes({ records });
  await enrolled.enrol({ id: "a", name: "n1" });
  await records.put("member/b", Uint8Array.of(255));
  assert.deepEqual(enrolled.find("n1"), { id: "a", name: "n1" });
  await enrolled.deny(enrolled.find("b"));
  assert(enrolled.isDenied("b"));
});

Deno.test("an invalid record of a member is replaced when the node starts", async () => {
  const records = await memoryStore();
  const enrolled = await nodes({ records });
  await records.put("member/a", Uint8Array.of(255));
  await enrolled.enrol({ id: "a", name: "n1" });
  assert.deepEqual(enrolled.find("n1"), { id: "a", name: "n1" });
});
