import assert from "node:assert/strict";
import { type Fault, startFaultRegistry } from "../../tests/support/fault_registry.ts";
import { RuntimeError } from "../lib/errors.ts";
import { basicAuthorization, type Credentials } from "./auth.ts";
import { MAX_EXPLANATION_LENGTH } from "./explanation.ts";
import { refusal, REGISTRY_IMAGE, TestRegistryClient } from "./testing.ts";

const LAYER = REGISTRY_IMAGE.layers[0];
const RIGHT: Credentials = { kind: "basic", username: "user", password: "pass" };
const EXPIRED: Credentials = { ...RIGHT, password: "expired" };

function explained(status: number, message: string): Fault {
  return { kind: "status", status, body: JSON.stringify({ errors: [{ code: "DENIED", message }] }) };
}

Deno.test("a registry that redirects to another one shares no login or token with it", async () => {
  await using target = startFaultRegistry({ auth: { kind: "bearer" } });
  target.add(REGISTRY_IMAGE, "team/a:1");
  await using vanity = startFaultRegistry({ auth: { kind: "basic", user: "user", password: "pass" } });
  vanity.fault = ({ path }) => ({
    kind: "redirect",
    location: target.baseUrl + path.replace("/a/", "/team/a/"),
  });
  using client = new TestRegistryClient({ login: RIGHT });
  assert.deepEqual(await client.blob(`${vanity.host}/a:1`, LAYER), LAYER.bytes);
  assert.deepEqual(client.asked, [vanity.host]);
  assert.deepEqual(target.matching({ kind: "token" }).map(({ headers }) => headers.authorization), [
    undefined,
  ]);
  assert(target.requests.every(({ headers }) => !headers.authorization?.startsWith("Basic")));
  assert(vanity.requests.every(({ headers }) => !headers.authorization?.startsWith("Bearer")));
  await assert.rejects(
    client.client.check(vanity.host),
    refusal("precondition", /Logins do not follow redirects/),
  );
});

Deno.test("a redirect does not open the private images of its target", async () => {
  await using target = startFaultRegistry({ auth: { kind: "bearer", user: "user", password: "pass" } });
  await using vanity = startFaultRegistry();
  vanity.fault = ({ path }) => ({ kind: "redirect", location: target.baseUrl + path });
  using client = new TestRegistryClient({ login: RIGHT });
  await client.manifest(target.add(REGISTRY_IMAGE, "a:1"));
  await assert.rejects(
    client.manifest(`${vanity.host}/a:1`),
    refusal("precondition", new RegExp(`redirects to "${target.host}". Logins do not follow redirects`)),
  );
});

Deno.test("an error has the explanation of the registry or its token service", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "bearer" } });
  const name = registry.add(REGISTRY_IMAGE, "a:1");
  for (const server of ["manifest", "token"]) {
    for (const status of [403, 404, 412, 429]) {
      using client = new TestRegistryClient();
      registry.fault = ({ kind }) => kind === server ? explained(status, "enable billing") : undefined;
      await assert.rejects(client.manifest(name), /with the message "enable billing"/, `${server} ${status}`);
    }
  }
});

Deno.test("an explanation is one short line without control characters", async () => {
  await using registry = startFaultRegistry();
  using client = new TestRegistryClient();
  const messageFor = async (fault: Fault) => {
    registry.fault = () => fault;
    const error = await client.manifest(`${registry.host}/a:1`).then(
      () => assert.fail(),
      (error: Error) => error,
    );
    return error.message.split("status 412")[1];
  };
  assert.equal(
    await messageFor(explained(412, "a\r\nb\x1b[2J\x9b\u202ec")),
    ', with the message "a b?[2J? c"',
  );
  assert.equal(
    await messageFor(explained(412, "x".repeat(10_000))),
    `, with the message "${"x".repeat(MAX_EXPLANATION_LENGTH)}…"`,
  );
  assert.equal(await messageFor(explained(412, "x".repeat(100_000))), "");
  for (const body of ["<html>", "null", '{"errors":[null,{"message":1}]}', '{"errors":"x"}']) {
    assert.equal(await messageFor({ kind: "status", status: 412, body }), "", body);
  }
});

Deno.test("a pull without a login says that docker login is not sent", async () => {
  for (const kind of ["basic", "bearer"] as const) {
    await using registry = startFaultRegistry({ auth: { kind, user: "user", password: "pass" } });
    using client = new TestRegistryClient();
    const advice =
      `"docker login" is not sent to the cluster, so log in with "hypercore login ${registry.host}"$`;
    await assert.rejects(
      client.manifest(`${registry.host}/a:1`),
      refusal("unauthenticated", new RegExp(advice)),
    );
  }
});

Deno.test("the node's login replaces an expired login of the cluster, if allowed", async () => {
  for (const kind of ["basic", "bearer"] as const) {
    await using registry = startFaultRegistry({ auth: { kind, user: "user", password: "pass" } });
    const name = registry.add(REGISTRY_IMAGE, "a:1");
    const expired = basicAuthorization("user", "expired");
    registry.fault = ({ headers }) =>
      headers.authorization === expired ? explained(403, "expired") : undefined;
    using client: TestRegistryClient = new TestRegistryClient({ login: RIGHT });
    let isAllowed = true;
    client.client.shareLogins({ find: () => EXPIRED, allowsFallback: () => isAllowed });
    assert.deepEqual(await client.blob(name, LAYER), LAYER.bytes);
    assert.equal(client.asked.length, 1, "the node's login is remembered");
    isAllowed = false;
    await assert.rejects(
      client.manifest(name),
      refusal("unauthenticated", /"expired".*renew it with "hypercore login .*a token with a scope may run/),
    );
    client.client.shareLogins({ find: () => RIGHT, allowsFallback: () => true });
    await client.manifest(name);
    assert.equal(client.asked.length, 1);
  }
});

Deno.test("if the node's login does not help, the error is about the cluster's login", async () => {
  await using registry = startFaultRegistry({ auth: { kind: "basic", user: "user", password: "pass" } });
  const table: [() => Promise<Credentials | undefined>, RegExp][] = [
    [() => Promise.resolve(undefined), /rejected the credentials.*renew it with "[^"]+"$/],
    [() => Promise.resolve(EXPIRED), /the node's own login was rejected too.*renew it/],
    [
      () => Promise.reject(new RuntimeError("precondition", "Cannot ask the helper")),
      /renew it.*ask the helper$/,
    ],
  ];
  for (const [credentials, reason] of table) {
    using client = new TestRegistryClient({ credentials });
    client.client.shareLogins({ find: () => EXPIRED, allowsFallback: () => true });
    await assert.rejects(client.manifest(`${registry.host}/a:1`), refusal("unauthenticated", reason));
  }
});
