import assert from "node:assert/strict";
import { makeKey } from "../../../cluster/peer/make_certificate.ts";
import { FakeAuthority } from "../testing/fake_authority.ts";
import { AccountKey } from "./account_key.ts";
import { AcmeClient, MAX_NONCE_ATTEMPTS, MAX_RESPONSE_BYTES } from "./acme_client.ts";

const { signal } = new AbortController();
const nowMs = () => 0;

function clientOf(authority: FakeAuthority): AcmeClient {
  return new AcmeClient({
    directory: authority.directory,
    fetch: (url, init) => authority.fetch("n1", url, init),
    nowMs,
    signal,
  });
}

Deno.test("rule 8: requests with rejected nonces and long responses are limited", async () => {
  const authority = new FakeAuthority(nowMs);
  const key = new AccountKey(makeKey());
  authority.badNonces = MAX_NONCE_ATTEMPTS - 1;
  const url = await clientOf(authority).newAccount(key, {});
  assert.equal(await clientOf(authority).newAccount(key, {}), url, "the same key has the same account");
  authority.badNonces = MAX_NONCE_ATTEMPTS;
  await assert.rejects(clientOf(authority).newAccount(key, {}), { type: "badNonce" });

  const endless = new AcmeClient({
    directory: authority.directory,
    fetch: () => Promise.resolve(new Response("x".repeat(MAX_RESPONSE_BYTES + 1))),
    nowMs,
    signal,
  });
  await assert.rejects(endless.directory(), /its response has more than 262144 bytes/);
});

Deno.test("the client uses only HTTPS URLs of an authority", async () => {
  const urls = { newNonce: "file:///etc/hostname", newAccount: "https://authority.test/a", newOrder: "x:" };
  const requested: string[] = [];
  const client = new AcmeClient({
    directory: "https://authority.test/directory",
    fetch(url) {
      requested.push(url);
      return Promise.resolve(Response.json(urls, { headers: { "replay-nonce": "1" } }));
    },
    nowMs,
    signal,
  });
  const key = new AccountKey(makeKey());
  await assert.rejects(client.newAccount(key, {}), /sent "" instead of an HTTPS URL/, "no Location");
  await assert.rejects(
    client.newOrder({ key, url: "" }, { name: "a.test" }),
    /sent "x:" instead of an HTTPS/,
  );
  assert.deepEqual(requested, ["https://authority.test/directory", urls.newAccount]);
});

Deno.test("an account is bound to the customer's account with the authority", async () => {
  const requests: Record<string, unknown>[] = [];
  const authority = new FakeAuthority(nowMs);
  const client = new AcmeClient({
    directory: authority.directory,
    async fetch(url, init) {
      if (url.endsWith("/newAccount")) requests.push(JSON.parse(atob(JSON.parse(String(init.body)).payload)));
      return await authority.fetch("n1", url, init);
    },
    nowMs,
    signal,
  });
  const external = { kid: "kid-1", key: "zWNDZM6eQGHWpSRTPal5eIUYFTu7EajVIoguysqZ9wG44nMEtx3MUAsUDkMTQ12W" };
  await client.newAccount(new AccountKey(makeKey()), { email: "ops@example.org", external });
  const [{ contact, externalAccountBinding }] = requests;
  assert.deepEqual(contact, ["mailto:ops@example.org"]);
  const { protected: header } = externalAccountBinding as { protected: string };
  assert.deepEqual(JSON.parse(atob(header)), {
    alg: "HS256",
    kid: "kid-1",
    url: "https://authority.test/newAccount",
  });
});
