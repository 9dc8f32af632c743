import assert from "node:assert/strict";
import { startFaultRegistry } from "../../tests/support/fault_registry.ts";
import type { RuntimeErrorCode } from "../lib/errors.ts";
import type { Credentials } from "./auth.ts";
import { parseReference } from "./reference.ts";
import { MAX_CACHED_TOKENS } from "./registry.ts";
import { refusal, REGISTRY_IMAGE, TestRegistryClient } from "./testing.ts";

const LAYER = REGISTRY_IMAGE.layers[0];
const SECRET: Credentials = { kind: "basic", username: "user", password: "pass" };

Deno.test("basic credentials are sent after a challenge, and then preemptively", async () => {
  const auth = { kind: "basic" as const, user: "user", password: "pass" };
  await using registry = startFaultRegistry({ auth });
  using client = new TestRegistryClient({ login: SECRET });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
  assert.deepEqual(registry.requests.map(({ status }) => status), [401, 200, 200]);
  assert.deepEqual(client.asked, [registry.host]);
});

Deno.test("wrong and missing credentials are distinguished", async () => {
  const auth = { kind: "basic" as const, user: "user", password: "other" };
  await using registry = startFaultRegistry({ auth });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  using anonymous = new TestRegistryClient();
  await assert.rejects(
    anonymous.manifest(name),
    refusal("unauthenticated", /requires a user name and password/),
  );
  using wrong = new TestRegistryClient({ login: SECRET });
  await assert.rejects(wrong.manifest(name), (error: unknown) => {
    refusal("unauthenticated", /rejected the credentials/)(error);
    assert.doesNotMatch((error as Error).message, /pass\b/);
    return true;
  });
  assert.equal(registry.requests.length, 3);
});

Deno.test("a login is accepted exactly if the registry accepts the credentials", async () => {
  for (const kind of ["basic", "bearer"] as const) {
    await using registry = startFaultRegistry({ auth: { kind, user: "user", password: "pass" } });
    using right = new TestRegistryClient({ login: SECRET });
    await right.client.check(registry.host);
    using wrong = new TestRegistryClient({ login: { ...SECRET, password: "guess" } });
    await assert.rejects(wrong.client.check(registry.host), refusal("unauthenticated", /rejected/));
    registry.fault = () => ({ kind: "status", status: 404 });
    await assert.rejects(
      right.client.check(registry.host),
      refusal("failed", /^Cannot log in to registry "[^"]+": the registry responded with status 404$/),
    );
  }
});

Deno.test("a missing or private repository is explained, depending on the credentials", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer" } });
  // Like Docker Hub, which issues a token and then refuses it.
  registry.fault = ({ kind }) =>
    kind === "manifest"
      ? {
        kind: "status",
        status: 401,
        headers: { "www-authenticate": `Bearer realm="${registry.baseUrl}/token",service="fault-registry"` },
      }
      : undefined;
  const name = `${registry.host}/ngnix:1`;
  using anonymous = new TestRegistryClient();
  await assert.rejects(
    anonymous.manifest(name),
    refusal(
      "unauthenticated",
      /: the repository does not exist, or needs a login \(status 401\); your "docker login"/,
    ),
  );
  using user = new TestRegistryClient({ login: SECRET });
  await assert.rejects(
    user.manifest(name),
    refusal("unauthenticated", /: the repository does not exist, or the credentials give no access to it/),
  );
});

Deno.test("a login requests a token without the scope that the registry suggests", async () => {
  await using registry = startFaultRegistry();
  // As GitHub's registry does, whose example repository does not exist.
  const challenge = `Bearer realm="${registry.baseUrl}/token",service="s",scope="repository:user/image:pull"`;
  registry.fault = ({ kind, path, headers }) => {
    if (kind === "token") {
      return path.includes("scope")
        ? { kind: "status", status: 403 }
        : { kind: "status", status: 200, body: '{"token":"t"}' };
    }
    if (headers.authorization === "Bearer t") return undefined;
    return { kind: "status", status: 401, headers: { "www-authenticate": challenge } };
  };
  using client = new TestRegistryClient({ login: SECRET });
  await client.client.check(registry.host);
});

Deno.test("a login after a rate limit applies to the next request", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer", expiresInSeconds: 300 } });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  registry.fault = ({ kind, headers }) => {
    const isAnonymous = registry.matching({ kind: "token" }).at(-1)?.headers.authorization === undefined;
    return kind === "manifest" && headers.authorization !== undefined && isAnonymous
      ? { kind: "status", status: 429 }
      : undefined;
  };
  const logins: Credentials[] = [];
  using client = new TestRegistryClient({ credentials: () => Promise.resolve(logins[0]) });
  await assert.rejects(
    client.manifest(name),
    refusal("unavailable", /status 429 \(too many requests; a login can/),
  );
  logins.push(SECRET);
  await client.manifest(name);
});

Deno.test("a token service that is overloaded for a moment does not end a download", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer", expiresInSeconds: 1 } });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  registry.fault = ({ kind, attempt }) =>
    kind === "token" && attempt % 2 === 0 ? { kind: "status", status: 503 } : undefined;
  using client = new TestRegistryClient();
  assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
  registry.fault = ({ kind }) => kind === "token" ? { kind: "status", status: 503 } : undefined;
  await assert.rejects(
    client.manifest(name),
    refusal("unavailable", /the token service responded with status 503/),
  );
});

Deno.test("tokens are requested per repository and cached until they expire", async (t) => {
  const auth = {
    kind: "bearer" as const,
    user: "user",
    password: "pass",
    identityToken: "id",
    expiresInSeconds: 300,
  };
  await using registry = startFaultRegistry({ auth });
  const name = registry.add(REGISTRY_IMAGE, "a/b:1");
  await t.step("with a password", async () => {
    using client = new TestRegistryClient({ login: SECRET });
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
    assert.deepEqual(registry.requests.map(({ kind, status }) => `${kind} ${status}`), [
      "manifest 401",
      "token 200",
      "manifest 200",
      "blob 200",
    ]);
    const query = new URL(registry.requests[1].path, registry.baseUrl).searchParams;
    assert.equal(query.get("scope"), "repository:a/b:pull");
    registry.revokeTokens();
    await client.manifest(name);
    assert.equal(registry.matching({ kind: "token" }).length, 2, "one that was revoked is replaced");
  });
  await t.step("with an identity token", async () => {
    using client = new TestRegistryClient({ login: { kind: "identity-token", token: "id" } });
    await client.manifest(name);
    const request = registry.matching({ kind: "token" }).at(-1)!;
    assert.equal(request.method, "POST");
    assert.doesNotMatch(request.path, /id\b/, "it stays out of the URL");
    assert.equal(request.headers.authorization, undefined);
  });
  await t.step("refused", async () => {
    using anonymous = new TestRegistryClient();
    await assert.rejects(
      anonymous.manifest(name),
      refusal("unauthenticated", /or needs a login \(status 401/),
    );
    using wrong = new TestRegistryClient({ login: { kind: "identity-token", token: "no" } });
    await assert.rejects(wrong.manifest(name), refusal("unauthenticated", /credentials were rejected/));
  });
});

Deno.test("a token with a short lifetime is used for its own request", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer", expiresInSeconds: 1 } });
  using client = new TestRegistryClient();
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
  assert.equal(registry.matching({ kind: "token" }).length, 2);
});

Deno.test("rule 8: the token cache is bounded and evicts the oldest", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer", expiresInSeconds: 3_600 } });
  using client = new TestRegistryClient();
  const names = Array.from(
    { length: MAX_CACHED_TOKENS + 1 },
    (_, n) => registry.add(REGISTRY_IMAGE, `r${n}:1`),
  );
  const tokens = () => registry.matching({ kind: "token" }).length;
  for (const name of names) await client.manifest(name);
  assert.equal(tokens(), names.length);
  for (const name of names.slice(1)) await client.manifest(name);
  assert.equal(tokens(), names.length, "the newest are remembered");
  await client.manifest(names[0]);
  assert.equal(tokens(), names.length + 1);
  // A renewed token replaces the previous one of its repository and evicts no other.
  registry.revokeTokens();
  await client.manifest(names[0]);
  await client.manifest(names[2]);
  const requests = registry.requests.filter(({ kind, path }) => kind === "manifest" && path.includes("/r2/"));
  assert.deepEqual(requests.slice(-2).map(({ status, headers }) => [status, "authorization" in headers]), [
    [401, true],
    [200, true],
  ]);
});

Deno.test("an invalid token response is rejected without revealing it", async (t) => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer" } });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  const bodies: Record<string, string> = {
    "not JSON": "secret-token",
    "no token": '{"secret-token":1}',
    "line break": JSON.stringify({ token: "secret-token\r\nx-evil: 1" }),
    "null": "null",
  };
  for (const [title, body] of Object.entries(bodies)) {
    await t.step(title, async () => {
      using client = new TestRegistryClient();
      registry.fault = ({ kind }) => kind === "token" ? { kind: "status", status: 200, body } : undefined;
      await assert.rejects(client.manifest(name), (error: unknown) => {
        refusal("unavailable", /Cannot get a token/)(error);
        assert.doesNotMatch((error as Error).message, /secret-token/);
        return true;
      });
    });
  }
});

Deno.test("credentials are not sent to the target of a redirect", async () => {
  await using store = startFaultRegistry();
  store.add(REGISTRY_IMAGE, "a:1");
  const auth = { kind: "basic" as const, user: "user", password: "pass" };
  await using registry = startFaultRegistry({ auth });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  registry.fault = ({ kind, target }) =>
    kind === "blob"
      ? { kind: "redirect", location: `${store.baseUrl}/v2/a/blobs/${target}?signature=secret` }
      : undefined;
  using client = new TestRegistryClient({ login: SECRET });
  assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
  assert.equal(store.requests.length, 1);
  assert.equal(store.requests[0].headers.authorization, undefined);
  // Credentials are kept for redirects within a host.
  registry.fault = ({ kind, target, attempt }) =>
    kind === "blob" && attempt < 2 ? { kind: "redirect", location: `/v2/a/blobs/${target}` } : undefined;
  assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
});

Deno.test("invalid redirects are rejected", async (t) => {
  await using registry = startFaultRegistry();
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  const table: [location: string, code: RuntimeErrorCode, reason: RegExp][] = [
    [`/v2/a/manifests/1`, "failed", /more than 5 redirects/],
    ["http://192.0.2.1/v2/", "precondition", /plain HTTP is for loopback/],
    ["file:///etc/passwd", "precondition", /plain HTTP is for loopback/],
    ["http://[", "failed", /not a URL/],
  ];
  for (const [location, code, reason] of table) {
    await t.step(location, async () => {
      using client = new TestRegistryClient();
      registry.fault = () => ({ kind: "redirect", location });
      await assert.rejects(client.manifest(name), refusal(code, reason));
    });
  }
});

Deno.test("plain HTTP is used only for loopback and listed registries", async () => {
  await using registry = startFaultRegistry();
  registry.add(REGISTRY_IMAGE, "a:1");
  const port = registry.host.split(":")[1];
  // This address reaches the same socket, but is not a loopback name.
  const host = `0.0.0.0:${port}`;
  using strict = new TestRegistryClient();
  await assert.rejects(strict.manifest(`${host}/a:1`), refusal("unavailable", /Cannot pull image/));
  assert.equal(registry.requests.length, 0);
  using lax = new TestRegistryClient({ insecureRegistries: [host] });
  assert.equal((await lax.manifest(`${host}/a:1`)).digest, REGISTRY_IMAGE.manifest.digest);
});

Deno.test("missing content of a mirror comes from the registry", async (t) => {
  await using mirror = startFaultRegistry();
  await using registry = startFaultRegistry();
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  const options = { mirrors: { [registry.host]: [mirror.baseUrl] } };
  await t.step("mirror without the image", async () => {
    using client = new TestRegistryClient(options);
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
    assert.deepEqual(mirror.requests.map(({ status }) => status), [404]);
  });
  await t.step("mirror with the manifest only", async () => {
    using client = new TestRegistryClient(options);
    mirror.add(REGISTRY_IMAGE, "a:1");
    mirror.fault = ({ kind }) => kind === "blob" ? { kind: "status", status: 404 } : undefined;
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
  });
  await t.step("mirror that breaks half-way for good", async () => {
    using client = new TestRegistryClient(options);
    mirror.fault = ({ kind, rangeStart }) =>
      kind === "blob" ? { kind: "break", afterBytes: rangeStart === undefined ? 100_000 : 0 } : undefined;
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
    assert(registry.requests.at(-1)!.rangeStart! > 0, "the registry is asked for the rest only");
  });
  await t.step("mirror with a prefix for its repositories", async () => {
    using client = new TestRegistryClient({ mirrors: { [registry.host]: [`${mirror.baseUrl}/v2/hub/`] } });
    mirror.add(REGISTRY_IMAGE, "hub/a:1");
    mirror.fault = () => undefined;
    const before = registry.requests.length;
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
    assert.equal(registry.requests.length, before);
  });
  await t.step("mirror with all of it, which is set later", async () => {
    using client = new TestRegistryClient();
    client.client.useMirrors(options.mirrors);
    mirror.fault = () => undefined;
    const before = registry.requests.length;
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
    assert.equal(registry.requests.length, before);
  });
  await t.step("mirror that does not respond", async () => {
    using client = new TestRegistryClient({ ...options, stallTimeoutMs: 100 });
    const before = mirror.requests.length;
    mirror.fault = () => ({ kind: "stall", afterBytes: 0 });
    const { digest, endpoint } = await client.manifest(name);
    await client.client.manifest(parseReference(name), digest, { endpoint });
    assert.equal(mirror.requests.length - before, 1, "its timeout is awaited only once");
  });
  await t.step("both fail: the registry's error is told", async () => {
    using client = new TestRegistryClient(options);
    mirror.fault = () => ({ kind: "status", status: 500 });
    await assert.rejects(client.manifest(`${registry.host}/none:1`), refusal("not-found", /no such image/));
  });
});
