import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { UpdateTokenRequestSchema } from "../../../proto/gen/hypercore/v1/token_pb.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { MAX_API_TOKENS } from "../../cluster/secrets/token_records.ts";
import { MAX_GRANTS } from "../scope.ts";
import { ApiTokens, type NewToken } from "./api_tokens.ts";
import { MAX_TOKEN_TTL_MS } from "./token_rules.ts";
import { formatToken, parseToken } from "./token_text.ts";

const PIN = `sha256//${"A".repeat(42)}E=`;
const ANN = { name: "ann", role: "operate", scope: "shop", ttlMs: 1_000, createdBy: "local", pin: PIN };

Deno.test("a token is valid until it expires, and then its name is free", async () => {
  await using records = await memoryStore();
  let nowMs = 5;
  const tokens = new ApiTokens(records, () => nowMs);
  const grants = {
    domains: ["*.example.org"],
    ports: ["1-9000"],
    images: ["*", "127.0.0.1:5000/**", "a/*.b"],
  };
  const text = await tokens.create({ ...ANN, ...grants, domains: ["*.Example.org."] });
  assert.equal(parseToken(text)!.pin, PIN);
  assert.deepEqual(tokens.principalOf(text), { name: "ann", role: "operate", scope: "shop", grants });
  await assert.rejects(tokens.create(ANN), { code: "already-exists" });
  nowMs += 1_000;
  assert.equal(tokens.principalOf(text), undefined);
  const next = await tokens.create({ ...ANN, role: "admin", scope: "", ttlMs: 0 });
  nowMs = Number.MAX_SAFE_INTEGER;
  assert.deepEqual(tokens.principalOf(next), { name: "ann", role: "admin" });
  assert.equal(tokens.principalOf(text), undefined);
  await tokens.remove("ann");
  assert.equal(tokens.principalOf(next), undefined);
  await assert.rejects(tokens.remove("ann"), { code: "not-found" });
});

Deno.test("a token with --logs is stored with the role read, and reads no logs while its scope is suspended", async () => {
  await using records = await memoryStore();
  const tokens = new ApiTokens(records, () => 0);
  const text = await tokens.create({ ...ANN, role: "read", readsLogs: true });
  assert.equal(tokens.find("ann")!.role, "read", "a node of 0.6.0 reads only the role");
  const update = (fields: object) =>
    tokens.update(create(UpdateTokenRequestSchema, { name: "ann", ...fields }));
  await update({ domains: { values: ["a.example"] } });
  assert.equal(tokens.principalOf(text)!.readsLogs, true);
  await update({ isSuspended: true });
  assert.equal(tokens.principalOf(text)!.readsLogs, undefined);
});

Deno.test("rule 8: the number of tokens is limited, but an expired one can be replaced", async () => {
  await using records = await memoryStore();
  let nowMs = 0;
  const tokens = new ApiTokens(records, () => nowMs);
  await tokens.create(ANN);
  const stored = records.get("api-token/ann")!;
  records.list = () => Array(MAX_API_TOKENS).fill(stored);
  nowMs += ANN.ttlMs;
  await assert.rejects(tokens.create({ ...ANN, name: "bob" }), {
    code: "exhausted",
    message: /10000 tokens/,
  });
  await tokens.create(ANN);
});

Deno.test("only the whole secret of a token is accepted, and only its hash is stored", async () => {
  await using records = await memoryStore();
  const tokens = new ApiTokens(records);
  const text = await tokens.create(ANN);
  const { secret } = parseToken(text)!;
  const other = parseToken(await tokens.create({ ...ANN, name: "bob" }))!.secret;
  for (
    const wrong of [
      "",
      "ann",
      secret,
      text.slice(0, -1),
      text.replace(":ann:", ":bob:"),
      text.replace(secret, other),
    ]
  ) {
    assert.equal(tokens.principalOf(wrong), undefined, wrong);
  }
  for (const { value } of records.list("")) {
    assert(!new TextDecoder().decode(value).includes(secret));
  }
});

Deno.test("invalid tokens are refused with the reason", async () => {
  await using records = await memoryStore();
  const tokens = new ApiTokens(records);
  for (
    const [change, reason] of [
      [{ name: "a:b" }, /name has 1 to 64/],
      [{ name: "local" }, /reserved/],
      [{ role: "root" }, /unknown role "root"/],
      [{ scope: "Shop" }, /"Shop" is not a valid scope/],
      [{ scope: "shop*" }, /a pattern such as/],
      [{ scope: "*" }, /not a valid scope/],
      [{ scope: "shop," }, /not a valid scope/],
      [{ role: "admin" }, /cannot be limited/],
      [{ ttlMs: MAX_TOKEN_TTL_MS + 1 }, /within 3650 days/],
      [{ scope: "", images: ["nginx"] }, /only a token with a scope is limited/],
      [{ domains: ["https://a.example"] }, /domain "https:..a.example": it must be a host name/],
      [{ ports: ["9-1"] }, /port "9-1": it must be PORT or FIRST-LAST/],
      [{ ports: ["443"] }, /a token with a scope cannot have it exclusively/],
      [{ images: ["nginx:1"] }, /without a tag or digest/],
      [{ images: ["a b"] }, /it must be .REGISTRY..REPOSITORY/],
      [{ images: ["**"] }, /its registry must be named without/],
      [{ images: ["*.example/a"] }, /its registry must be named without/],
      [{ images: ["localhost:*/a"] }, /its registry must be named without/],
      [{ scope: "", limits: { replicas: 1 } }, /only a token with a scope is limited/],
      [{ limits: { cpus: NaN } }, /CPU limit must be from 0.001/],
      [{ limits: { cpus: 0.0001 } }, /CPU limit must be from 0.001/],
      [{ limits: { memoryBytes: 512n } }, /is 512 bytes, but a workload needs 4 MiB/],
      [{ limits: { diskBytes: 20n } }, /disk limit is 20 bytes; give at least 1 MiB/],
      [{ scope: "", isContained: true }, /only a token with a scope is limited, contained/],
      [{ privateRanges: ["10.0.5.1/24"] }, /private range "10.0.5.1.24": it has host bits/],
      [{ privateRanges: ["10.0.5.0/24"], isContained: false }, /add --contained/],
      [{ privateRanges: Array(MAX_GRANTS + 1).fill("10.0.0.1") }, /more than 64 private ranges/],
      [{ scope: "", managesData: true }, /for a token with a scope and the role operate/],
      [{ ports: Array(MAX_GRANTS + 1).fill("1") }, /more than 64 ports/],
    ] satisfies [Partial<NewToken>, RegExp][]
  ) {
    await assert.rejects(tokens.create({ ...ANN, ...change }), reason);
  }
  assert.deepEqual(records.list(""), []);
});

Deno.test("a token that is stored under another name than its own is refused", async () => {
  await using records = await memoryStore();
  const tokens = new ApiTokens(records);
  const text = await tokens.create({ ...ANN, ttlMs: 0 });
  assert.equal(tokens.principalOf(text)?.name, "ann");
  await records.put("api-token/bob", records.get("api-token/ann")!.value!);
  assert.equal(tokens.principalOf(formatToken({ ...parseToken(text)!, name: "bob" })), undefined);
});

Deno.test("a scope may equal that of another token, and overlap it only if confirmed", async () => {
  for (
    const [first, second, isRejected] of [
      ["acme-*", "acme-corp-*", true],
      ["acme-corp-*", "acme-*", true],
      ["acme-*", "blog,acme-web", true],
      ["acme,acme-*", "acme", true],
      ["acme-*", "acme", false],
      ["acme-*", "acmecorp-*", false],
      ["acme,acme-*", "acme-*,acme,acme-web", false],
      ["", "acme", false],
    ] as const
  ) {
    await using records = await memoryStore();
    let nowMs = 0;
    const tokens = new ApiTokens(records, () => nowMs);
    await tokens.create({ ...ANN, scope: first });
    const bob = { ...ANN, name: "bob", scope: second };
    if (isRejected) await assert.rejects(tokens.create(bob), /overlaps the scope .* of the token "ann"/);
    await tokens.create({ ...bob, allowsOverlap: isRejected });
    nowMs += ANN.ttlMs;
    await tokens.create(bob);
  }
});
