import assert from "node:assert/strict";
import { memoryStore } from "../../cluster/records/testing.ts";
import { MAX_GRANTS } from "../scope.ts";
import { ApiTokens, MAX_TOKEN_TTL_MS, type NewToken } from "./mod.ts";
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
      [{ ports: Array(MAX_GRANTS + 1).fill("1") }, /more than 64 ports/],
    ] satisfies [Partial<NewToken>, RegExp][]
  ) {
    await assert.rejects(tokens.create({ ...ANN, ...change }), reason);
  }
  assert.deepEqual(tokens.list(), []);
});

Deno.test("a token that is stored under another name than its own is refused", async () => {
  await using records = await memoryStore();
  const tokens = new ApiTokens(records);
  const text = await tokens.create({ ...ANN, ttlMs: 0 });
  assert.equal(tokens.principalOf(text)?.name, "ann");
  await records.put("api-token/bob", records.get("api-token/ann")!.value!);
  assert.equal(tokens.principalOf(formatToken({ ...parseToken(text)!, name: "bob" })), undefined);
});
