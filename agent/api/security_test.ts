import assert from "node:assert/strict";
import { type AuthHeaders, authorize, localToken } from "./guard.ts";
import { ANYONE, LOCAL, type Role } from "../rpc/principal.ts";
import { loadToken, TOKEN_FILE } from "./token.ts";

const token = "0123456789abcdef";
const policy = { principalOf: localToken(token), hosts: new Set(["n1", "example.com"]) };
const good: AuthHeaders = {
  host: "127.0.0.1:8000",
  origin: undefined,
  fetchSite: undefined,
  authorization: `Bearer ${token}`,
};

Deno.test("the guard accepts the token with a known host name", () => {
  for (const host of ["localhost", "127.0.0.1:1", "127.9.9.9", "[::1]:8000", "N1:8000", "example.com"]) {
    assert.deepEqual(authorize({ ...good, host }, policy, { role: "admin" }), { principal: LOCAL }, host);
  }
  const page = { origin: "http://127.0.0.1:8000", fetchSite: "same-origin" };
  assert.deepEqual(authorize({ ...good, ...page }, policy, { role: "read" }), { principal: LOCAL });
  assert.deepEqual(authorize({ ...good, authorization: undefined }, policy, { role: "none" }), {});
  const open = { hosts: policy.hosts };
  assert.deepEqual(authorize({ ...good, authorization: undefined }, open, { role: "admin" }), {
    principal: ANYONE,
  });
});

Deno.test("the guard refuses foreign hosts, origins and sites, also on public paths", () => {
  const bad: Partial<AuthHeaders>[] = [
    ...[
      "",
      undefined,
      "evil.example",
      "127.0.0.1.evil.example",
      "localhost.evil.example",
      "127.0.0.1@evil.example",
      "a b",
      "sub.example.com",
      "[::1",
      "127.0.0.1:8000:1",
      "0.0.0.0",
      "192.0.2.1",
    ].map((host) => ({ host })),
    ...[
      "null",
      "http://evil.example",
      "https://127.0.0.1:8001",
      "file://",
      "http://127.0.0.1:8000.evil.example",
    ]
      .map((origin) => ({ origin })),
    ...["cross-site", "same-site", "x"].map((fetchSite) => ({ fetchSite })),
  ];
  for (const auth of bad) {
    assert.equal(
      authorize({ ...good, ...auth }, policy, { role: "none" }).refusal?.kind,
      "foreign",
      JSON.stringify(auth),
    );
  }
});

Deno.test("the guard refuses a missing, wrong, cut or decorated token", () => {
  for (
    const authorization of [
      undefined,
      "",
      token,
      "Basic " + token,
      "Bearer",
      "Bearer ",
      `Bearer ${token}x`,
      `Bearer ${token.slice(1)}`,
      `Bearer ${token} x`,
      `Bearer ${token.toUpperCase()}`,
      `Bearer ${"x".repeat(9999)}`,
    ]
  ) {
    const { principal, refusal } = authorize({ ...good, authorization }, policy, { role: "read" });
    const isBearer = /^Bearer +\S{1,512}$/.test(authorization ?? "");
    assert.deepEqual([principal, refusal?.kind], [undefined, isBearer ? "wrong-token" : "no-token"]);
  }
});

Deno.test("each role includes those before it", () => {
  const roles: Role[] = ["read", "operate", "admin"];
  for (const [has, role] of roles.entries()) {
    const principal = { name: "ann", role };
    const of = { hosts: policy.hosts, principalOf: () => principal };
    const accepted = roles.filter((needed) => authorize(good, of, { role: needed }).refusal === undefined);
    assert.deepEqual(accepted, roles.slice(0, has + 1));
  }
  const { refusal } = authorize(
    good,
    { ...policy, principalOf: () => ({ name: "ann", role: "read" }) },
    { role: "admin" },
  );
  assert.equal(
    refusal?.reason,
    'Cannot handle the request: it needs the role "admin", and "ann" has the role "read"',
  );
});

Deno.test("concurrent agents create one token file with mode 0600", async () => {
  const dir = await Deno.makeTempDir();
  try {
    const tokens = await Promise.all(Array.from({ length: 8 }, () => loadToken(`${dir}/data`)));
    assert.equal(new Set(tokens).size, 1);
    assert.match(tokens[0], /^[0-9a-f]{64}$/);
    assert.equal((await Deno.stat(`${dir}/data/${TOKEN_FILE}`)).mode! & 0o777, 0o600);
    assert.deepEqual([...Deno.readDirSync(`${dir}/data`)].map((entry) => entry.name), [TOKEN_FILE]);
    assert.equal(await loadToken(`${dir}/data`), tokens[0]);
    await Deno.chmod(`${dir}/data/${TOKEN_FILE}`, 0o644);
    await assert.rejects(loadToken(`${dir}/data`), /Cannot load the API token .*0600/);
    await Deno.writeTextFile(`${dir}/data/${TOKEN_FILE}`, "short");
    await Deno.chmod(`${dir}/data/${TOKEN_FILE}`, 0o600);
    await assert.rejects(loadToken(`${dir}/data`), /delete it to get a new token/);
    for (const lost of ["", "\0".repeat(65)]) {
      await Deno.writeTextFile(`${dir}/data/${TOKEN_FILE}`, lost);
      assert.match(await loadToken(`${dir}/data`), /^[0-9a-f]{64}$/);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("a token file that is a link or owned by another user is refused", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await Deno.symlink(`${dir}/elsewhere`, `${dir}/${TOKEN_FILE}`);
    await assert.rejects(loadToken(dir), /Cannot load the API token .*0600/);
    await Deno.writeTextFile(`${dir}/elsewhere`, token, { mode: 0o600 });
    await assert.rejects(loadToken(dir), /Cannot load the API token .*0600/);
    await Deno.remove(`${dir}/${TOKEN_FILE}`);
    await Deno.mkdir(`${dir}/${TOKEN_FILE}`, { mode: 0o700 });
    await assert.rejects(loadToken(dir), /Cannot load the API token/);
    assert.deepEqual([...Deno.readDirSync(dir)].map((entry) => entry.name).sort(), ["elsewhere", TOKEN_FILE]);
    assert.equal(await Deno.readTextFile(`${dir}/elsewhere`), token);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});
