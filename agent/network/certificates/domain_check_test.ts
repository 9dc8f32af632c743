import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { checkDomain, type DomainNetwork } from "./domain_check.ts";

Deno.test("a domain that only the proxy resolves is checked through it", async () => {
  const check = (hasProxy: boolean, body: string) => {
    const network = fake<DomainNetwork>({
      resolve: () => Promise.resolve([]),
      fetch: (url: string) => Promise.resolve(new Response(url === "http://a.test/mark" ? body : "")),
      hasProxy: () => hasProxy,
    });
    const { signal } = new AbortController();
    return checkDomain("a.test", {
      path: "/mark",
      response: "ours",
      nodes: [],
      network,
      mustAnswer: false,
      signal,
    });
  };
  assert.equal(await check(true, "ours"), undefined);
  assert.match((await check(true, "theirs"))!.text, /has no address/);
  assert.match((await check(false, "ours"))!.text, /has no address/);
});
