import assert from "node:assert/strict";
import { brotliCompressSync, gzipSync, zstdCompressSync } from "node:zlib";
import { startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { requireAllowedTarget, requirePublicTarget } from "./endpoints.ts";
import { MAX_MANIFEST_BYTES } from "./manifest.ts";
import { refusal, REGISTRY_IMAGE, TestRegistryClient } from "./testing.ts";

const LAYER = REGISTRY_IMAGE.layers[0];

Deno.test("manifests with an unrequested content coding are decoded", async (t) => {
  await using registry = startFaultRegistry();
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  const { bytes, digest } = REGISTRY_IMAGE.manifest;
  const bodies: Record<string, Uint8Array> = {
    "gzip": gzipSync(bytes),
    "x-gzip": gzipSync(bytes),
    "br": brotliCompressSync(bytes),
    "zstd": zstdCompressSync(bytes),
    "GZIP": bytes,
    "identity": bytes,
  };
  using client = new TestRegistryClient();
  for (const [coding, body] of Object.entries(bodies)) {
    await t.step(`${coding}${body === bytes ? ", in name only" : ""}`, async () => {
      registry.fault = ({ kind }) =>
        kind === "manifest"
          ? { kind: "replace", bytes: body, headers: { "content-encoding": coding } }
          : undefined;
      assert.equal((await client.manifest(name)).digest, digest);
      assert.equal((await client.manifest(`${name.replace(/:1$/, "")}@${digest}`)).digest, digest);
    });
  }
  await t.step("a manifest that is too large after decompression is rejected", async () => {
    const bomb = gzipSync(new Uint8Array(MAX_MANIFEST_BYTES + 1));
    registry.fault = () => ({ kind: "replace", bytes: bomb, headers: { "content-encoding": "gzip" } });
    await assert.rejects(client.manifest(name), refusal("invalid", /content encoding "gzip"/));
  });
});

Deno.test("incomplete token responses are accepted", async (t) => {
  const answers: Record<string, unknown>[] = [
    { token: "", access_token: "t" },
    { token: null, access_token: "t", expires_in: null, issued_at: "" },
    { token: "t", expires_in: 0, issued_at: "0001-01-01T00:00:00Z", refresh_token: "" },
    { token: "t", access_token: "", expires_in: "300" },
    { token: "t", expires_in: -1, issued_at: "yesterday" },
  ];
  for (const answer of answers) {
    await t.step(JSON.stringify(answer), async () => {
      await using registry = startFaultRegistry();
      const name = registry.add(REGISTRY_IMAGE, "a:1");
      const challenge = `Bearer realm="${registry.baseUrl}/token",service="",scope=""`;
      registry.fault = ({ kind, headers }) =>
        kind === "token"
          ? { kind: "status", status: 200, body: JSON.stringify(answer) }
          : headers.authorization === "Bearer t"
          ? undefined
          : { kind: "status", status: 401, headers: { "www-authenticate": challenge } };
      using client = new TestRegistryClient();
      assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
      const [request, ...more] = registry.matching({ kind: "token" });
      assert.equal(request.path, "/token?scope=repository%3Aa%3Apull");
      assert.deepEqual(more, [], "it is used more than once");
    });
  }
});

Deno.test("a token that expired early is renewed after 401 and 403", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer", expiresInSeconds: 300 } });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  using client = new TestRegistryClient();
  for (const status of [400, 403]) {
    await client.manifest(name);
    const expired = registry.requests.at(-1)!.headers.authorization;
    registry.fault = ({ headers }) =>
      headers.authorization === expired ? { kind: "status", status } : undefined;
    await client.manifest(name);
    assert.notEqual(registry.requests.at(-1)!.headers.authorization, expired);
  }
});

Deno.test("token services are subject to the rules for redirects", async (t) => {
  await using registry = startFaultRegistry();
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  let realm = "";
  registry.fault = ({ kind }) => {
    const headers: Record<string, string> = kind === "token"
      ? { location: "http://192.0.2.1/token" }
      : { "www-authenticate": `Bearer realm="${realm}"` };
    return { kind: "status", status: kind === "token" ? 307 : 401, headers };
  };
  const realms = {
    "plain HTTP elsewhere": "http://192.0.2.1/token",
    "a redirect there": `${registry.baseUrl}/token`,
  };
  for (const [what, where] of Object.entries(realms)) {
    await t.step(what, async () => {
      realm = where;
      using client = new TestRegistryClient({ login: { kind: "basic", username: "u", password: "p" } });
      await assert.rejects(client.manifest(name), refusal("precondition", /plain HTTP is for loopback/));
    });
  }
});

Deno.test("a remote registry cannot refer to loopback addresses or plain HTTP", () => {
  const check = (from: string, to: string, insecureRegistries: string[] = []) => () =>
    requireAllowedTarget(new URL(from), new URL(to), { insecureRegistries, what: "redirects to" });
  const remote = "https://r.example/v2/";
  const own = [
    "https://localhost/",
    "https://a.localhost:8443/",
    "https://127.0.0.1:8443/",
    "https://0x7f.1/",
    "https://0/",
    "https://[::1]/",
    "https://[::ffff:127.0.0.1]/",
    "https://169.254.169.254/",
    "https://[fe80::1]/",
  ];
  for (const to of own) {
    assert.throws(check(remote, to), refusal("precondition", /which is this machine/), to);
  }
  for (const to of ["http://r.example/", "http://127.0.0.1/"]) {
    assert.throws(check(remote, to, ["r.example"]), refusal("precondition", /which is not HTTPS/));
  }
  check(remote, "https://cdn.example/x")();
  check(remote, "https://10.0.0.1/x")();
  check(remote, "https://127.0.0.1:8443/", ["127.0.0.1:8443"])();
  check("https://127.0.0.1:5000/", "https://127.0.0.1:8443/")();
  check("http://127.0.0.1:5000/", "http://localhost:8000/")();
});

Deno.test("a public registry cannot refer to private addresses", async () => {
  const names: Record<string, string[]> = {
    "r.example": ["203.0.113.1"],
    "lan.example": ["203.0.113.1", "10.0.0.2"],
  };
  const addressesOf = (hostname: string) => Promise.resolve(names[hostname] ?? [hostname]);
  const check = (from: string, to: string, more = {}) =>
    requirePublicTarget(new URL(`https://${from}`), new URL(`https://${to}`), {
      insecureRegistries: [],
      what: "redirects to",
      addressesOf,
      ...more,
    });
  for (const to of ["203.0.113.2", "[2001:db8::1]"]) await check("r.example", to);
  for (const to of ["lan.example", "192.168.0.1:8443", "[fd00::1]", "[::ffff:10.0.0.1]"]) {
    await check("10.0.0.1", to);
    await check("r.example", to, { insecureRegistries: [new URL(`https://${to}`).host] });
    await assert.rejects(check("r.example", to), refusal("precondition", /which has a private address/), to);
  }
  await assert.rejects(
    check("203.0.113.1", "localhost", { addressesOf: undefined }),
    /has a private address/,
  );
});

Deno.test("layers are never downloaded from the URLs in a manifest", async () => {
  await using elsewhere = startFaultRegistry();
  elsewhere.add(REGISTRY_IMAGE, "a:1");
  await using registry = startFaultRegistry();
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  using client = new TestRegistryClient();
  const layer = { ...LAYER, urls: [`${elsewhere.baseUrl}/v2/a/blobs/${LAYER.digest}`] };
  assert.deepEqual(await client.blob(name, layer), LAYER.bytes);
  registry.fault = ({ kind }) => kind === "blob" ? { kind: "status", status: 404 } : undefined;
  await assert.rejects(client.blob(name, layer), refusal("not-found", /has no blob/));
  assert.equal(elsewhere.requests.length, 0);
});
