import assert from "node:assert/strict";
import { create, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import {
  type ApiTokenSchema,
  TokenRecordSchema,
  UpdateTokenRequestSchema,
} from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { NodeSummary } from "../../cluster/core/reads.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { MAX_SCOPES, scopesOf } from "../../cluster/secrets/scope_records.ts";
import { storedTokens } from "../../cluster/secrets/token_records.ts";
import { ApiTokens, type NewToken } from "./api_tokens.ts";

const has = assert.partialDeepStrictEqual;
const PIN = `sha256//${"A".repeat(42)}E=`;
const SCOPE = "acme-*";

/** Opens the tokens of a node whose only other member, n2, has `state.level`. */
async function open(level = 3) {
  const records = await memoryStore();
  const state = { level, nowMs: 0 };
  const other = () =>
    fake<NodeSummary>({
      id: "2",
      name: "n2",
      isSelf: false,
      kind: "hypercore",
      life: "live",
      header: fake<NonNullable<NodeSummary["header"]>>({ tags: { [TAG.featureLevel]: String(state.level) } }),
    });
  const core = { nodes: () => [other()], isMember: () => true, hasMajority: true };
  const tokens = new ApiTokens(records, () => state.nowMs, core);
  return {
    records,
    state,
    core,
    tokens,
    add: (name: string, fields: Partial<NewToken> = {}) =>
      tokens.create({
        name,
        role: "operate",
        scope: SCOPE,
        ttlMs: 0,
        createdBy: "local",
        pin: PIN,
        ...fields,
      }),
    update: (fields: MessageInitShape<typeof UpdateTokenRequestSchema>) =>
      tokens.update(create(UpdateTokenRequestSchema, fields)),
    /** Stores a token as release 0.6.0 does. */
    addOld: (name: string, fields: MessageInitShape<typeof ApiTokenSchema>) => {
      const record = create(TokenRecordSchema, { token: { name, role: "operate", scope: SCOPE, ...fields } });
      return records.put(`api-token/${name}`, toBinary(TokenRecordSchema, record));
    },
    [Symbol.asyncDispose]: () => records[Symbol.asyncDispose](),
  };
}

Deno.test("a new scope has safe defaults, and keeps its rules while tokens come and go", async () => {
  await using node = await open();
  const { tokens, add, update } = node;
  await add("old", { limits: { replicas: 1 } });
  has(tokens.rulesOf(SCOPE), { isContained: true, hasDiskShare: true, limits: { replicas: 1 } });
  await update({ name: "old", privateRanges: { values: ["10.0.5.7"] }, limits: { diskBytes: 1n << 30n } });
  const rules = tokens.rulesOf(SCOPE);
  has(rules, { privateRanges: ["10.0.5.7/32"], hasDiskShare: false });
  await tokens.remove("old");
  await add("new", { scope: "acme-web,acme-*", limits: { replicas: 0, diskBytes: 0n }, privateRanges: [] });
  assert.deepEqual(tokens.rulesOf(SCOPE), rules);
  assert.deepEqual(tokens.find("new")?.limits, rules?.limits);
  await tokens.remove("new");
  await update({ scope: SCOPE, isContained: false, limits: { replicas: 0, diskBytes: 0n } });
  has(tokens.rulesOf(SCOPE), { isContained: false, hasDiskShare: false });
  assert.equal(tokens.rulesOf(SCOPE)?.limits, undefined);
  await assert.rejects(update({ scope: "other", isContained: true }), { code: "not-found" });
  await assert.rejects(update({ scope: SCOPE, managesData: true }), /belong to a token/);
});

Deno.test("an existing scope gets the strictest limits of its valid tokens, and keeps its reach", async () => {
  for (const end of ["removal", "expiry"]) {
    await using node = await open();
    const { tokens, state, add, addOld, update } = node;
    state.nowMs = 10;
    await addOld("trial", { limits: { cpus: 0.1 }, expiresAtMs: 5n });
    await addOld("a", { limits: { cpus: 1, replicas: 9 }, expiresAtMs: 20n });
    await addOld("b", { limits: { cpus: 4, replicas: 2 } });
    await add("c");
    if (end === "removal") await tokens.remove("a");
    else for (const rules of tokens.unrecordedScopes()) await tokens.recordRules(rules);
    state.nowMs = 30;
    has(tokens.rulesOf(SCOPE), { limits: { cpus: 1, replicas: 2 }, isContained: false, hasDiskShare: false });
    assert.deepEqual(tokens.unrecordedScopes(), []);
    await update({ name: "c", limits: { cpus: 8 } });
    has(tokens.rulesOf(SCOPE), { limits: { cpus: 8, replicas: 2 } });
    assert.deepEqual(storedTokens(node.records).filter(({ limits }) => limits), []);
  }
});

Deno.test("beside a node of 0.6.0, all tokens have the limits, and new restrictions are rejected", async () => {
  await using node = await open(2);
  const { records, tokens, add, addOld, update } = node;
  const text = await add("a", { limits: { replicas: 2 } });
  await add("b");
  has(tokens.rulesOf(SCOPE), { isContained: false, hasDiskShare: false });
  const copies = () => storedTokens(records).map(({ limits }) => limits?.replicas);
  assert.deepEqual(copies(), [2, 2]);
  for (const [replicas, hashBytes] of [[5, 0], [0, 32]]) {
    await update({ name: "a", limits: { replicas }, images: { values: ["web"] } });
    assert.deepEqual(copies(), [replicas || undefined, replicas || undefined]);
    const { secretHash } = fromBinary(
      TokenRecordSchema,
      records.get("api-token/a")?.value ?? Uint8Array.of(),
    );
    assert.equal(secretHash.length, hashBytes, "a node of 0.5.0 rejects a token with limits");
    assert.equal(tokens.principalOf(text)?.name, "a");
  }
  await addOld("b", { limits: { replicas: 1 } });
  has(tokens.rulesOf(SCOPE), { limits: { replicas: 1 } });
  const rejection = { code: "precondition", message: /first upgrade n2/ };
  const changes = [{ isContained: true }, { limits: { diskBytes: 1n << 30n } }, { isSuspended: true }];
  for (const change of [...changes, { policy: "{}" }]) {
    await assert.rejects(update({ name: "a", ...change }), rejection);
    await assert.rejects(add("c", { scope: "other", ...change }), rejection);
  }
  assert.equal(tokens.rulesOf("other"), undefined);
});

Deno.test("a node without a majority adds tokens, but changes no rules of an existing scope", async () => {
  await using node = await open();
  await node.add("a");
  node.core.hasMajority = false;
  await node.add("b");
  await assert.rejects(node.add("c", { limits: { cpus: 1 } }), { code: "unavailable" });
});

Deno.test("all scopes that include a name apply, and are decoded only after a change", async () => {
  await using node = await open();
  const { records, add, update } = node;
  for (const [at, scope] of [SCOPE, "acme-corp-*,blog", "acme"].entries()) {
    await add(`t${at}`, { scope, allowsOverlap: true });
  }
  const found = (name: string) => scopesOf(records, name).map(({ scope }) => scope).sort();
  assert.deepEqual(found("acme-corp-web"), [SCOPE, "acme-corp-*,blog"]);
  assert.deepEqual([found("acme"), found("acme-corp"), found("blog-a")], [["acme"], [SCOPE], []]);
  assert.equal(scopesOf(records, "acme")[0], scopesOf(records, "acme")[0]);
  const seen: boolean[] = [];
  records.listen("scope/", () => seen.push(scopesOf(records, "acme")[0].isContained));
  await update({ scope: "acme", isContained: false });
  assert.deepEqual(seen, [false]);
});

Deno.test("the number of scopes is limited", async () => {
  await using node = await open();
  const { records } = node;
  await node.add("a");
  const [stored] = records.list("scope/");
  let count = 0;
  records.list = (prefix) => prefix === "scope/" ? Array(MAX_SCOPES).fill(stored) : [];
  records.read = <T>() => ({ scope: `s${count++}` }) as T;
  records.changeCount = () => -1;
  await assert.rejects(node.add("b", { scope: "other" }), { code: "exhausted", message: /20000 scopes/ });
});
