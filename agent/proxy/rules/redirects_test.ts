import assert from "node:assert/strict";
import { DEFAULT_LIMITS } from "../limits.ts";
import { openRule } from "./path_rule.ts";
import { redirectOf } from "./redirects.ts";

async function answer(
  url: string,
  { path = "/", pattern = "", location = "", isPermanent = false, method = "GET" },
) {
  const [, scheme, host, asked, query] = /^(\w+):\/\/([^/]+)([^?]*)(.*)$/.exec(url)!;
  const rule = { ...openRule(""), path, redirects: [{ pattern, location, isPermanent }] };
  const response = await redirectOf(rule, { method, scheme, host, path: asked, query });
  return response && `${response.status} ${response.location}`;
}

Deno.test("a redirect keeps the rest of the path, the query and the method", async () => {
  const location = "https://b.test";
  assert.equal(await answer("http://a.test/x/y?z", { location }), "302 https://b.test/x/y?z");
  assert.equal(await answer("http://a.test/", { location, isPermanent: true }), "301 https://b.test");
  assert.equal(
    await answer("http://a.test/old/x", { path: "/old", location: "/", method: "POST" }),
    "307 /x",
  );
  assert.equal(
    await answer("http://a.test/old", { path: "/old", location: "/new/", method: "PUT", isPermanent: true }),
    "308 /new/",
  );
});

Deno.test("a redirect with a pattern replaces its matches in the URL", async () => {
  const cases: [url: string, pattern: string, location: string, expected?: string][] = [
    ["https://WWW.a.test.:443/x?y", "^https://www\\.(.*)", "https://${1}", "302 https://a.test/x?y"],
    ["https://a.test/x", "^https://www\\.(.*)", "https://$1"],
    ["https://a.test/x", "^https://(?:www\\.)?(.*)", "https://$1"],
    [
      "http://a.test/.well-known/caldav",
      "/.well-known/(?P<kind>card|cal)dav",
      "/dav/${kind}$2$$",
      "302 http://a.test/dav/cal$",
    ],
    ["http://a.test/x", ".*", "https://b.test/", "302 https://b.test/"],
  ];
  for (const [url, pattern, location, expected] of cases) {
    assert.equal(await answer(url, { pattern, location }), expected);
  }
  const long = `http://a.test/${"x".repeat(DEFAULT_LIMITS.maxRequestLineBytes)}`;
  assert.equal(await answer(long, { pattern: "^https?://www\\.(.*)", location: "z" }), undefined);
  await assert.rejects(answer(long, { pattern: "y{999}", location: "z" }), { status: 414 });
});
