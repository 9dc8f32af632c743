import assert from "node:assert/strict";
import { RuntimeError } from "../lib/errors.ts";
import { endpointsOf, isListedAsInsecure, mayBePlain, requireAllowedScheme } from "./endpoints.ts";
import { parseReference } from "./reference.ts";

function urls(
  text: string,
  options: { mirrors?: Record<string, string[]>; insecureRegistries?: string[] } = {},
) {
  return endpointsOf(parseReference(text), { mirrors: {}, insecureRegistries: [], ...options })
    .map(({ baseUrl }) => baseUrl);
}

Deno.test("mirrors precede the registry", () => {
  const mirrors = { "docker.io": ["mirror.example", "http://127.0.0.1:5000/hub/"] };
  assert.deepEqual(urls("nginx", { mirrors }), [
    "https://mirror.example",
    "http://127.0.0.1:5000/hub",
    "https://registry-1.docker.io",
  ]);
  assert.deepEqual(urls("ghcr.example/nginx", { mirrors }), ["https://ghcr.example"]);
});

Deno.test("mirrors and registries have separate credentials", () => {
  const endpoints = endpointsOf(parseReference("nginx"), {
    mirrors: { "docker.io": ["https://mirror.example:444/x"] },
    insecureRegistries: [],
  });
  assert.deepEqual(endpoints.map((e) => [e.credentialsHost, e.isMirror]), [
    ["mirror.example:444", true],
    ["docker.io", false],
  ]);
});

Deno.test("plain HTTP is tried, last, for loopback and listed hosts only", () => {
  assert.deepEqual(urls("127.0.0.1:5000/a"), ["https://127.0.0.1:5000", "http://127.0.0.1:5000"]);
  assert.deepEqual(urls("localhost/a"), ["https://localhost", "http://localhost"]);
  assert.deepEqual(urls("[::1]:5000/a"), ["https://[::1]:5000", "http://[::1]:5000"]);
  assert.deepEqual(urls("10.0.0.1:5000/a"), ["https://10.0.0.1:5000"]);
  const insecureRegistries = ["10.0.0.1:5000", "plain.example"];
  assert.deepEqual(urls("10.0.0.1:5000/a", { insecureRegistries }), [
    "https://10.0.0.1:5000",
    "http://10.0.0.1:5000",
  ]);
  assert.deepEqual(urls("10.0.0.1:5001/a", { insecureRegistries }), ["https://10.0.0.1:5001"]);
  assert.deepEqual(urls("plain.example:81/a", { insecureRegistries }), [
    "https://plain.example:81",
    "http://plain.example:81",
  ]);
});

Deno.test("an insecure network covers its addresses, and no names", () => {
  const hosts = ["10.1.2.3:5000", "[fd00::1]", "11.0.0.1", "10.example", "127.0.0.1"];
  const listed = hosts.filter((host) => isListedAsInsecure(host, ["10.0.0.0/8", "fd00::/8", "11.0.0.0/99"]));
  assert.deepEqual(listed, ["10.1.2.3:5000", "[fd00::1]"]);
});

Deno.test("names that resemble loopback addresses are not treated as such", () => {
  for (const host of ["127.0.0.1.example", "localhost.example", "127.example", "1127.0.0.1", "example:127"]) {
    assert.equal(mayBePlain(host, []), false, host);
  }
  assert.equal(mayBePlain("127.1.2.3:80", []), true);
});

Deno.test("a plain-HTTP mirror needs permission", () => {
  assert.throws(
    () => urls("nginx", { mirrors: { "docker.io": ["http://mirror.example"] } }),
    (e: unknown) =>
      e instanceof RuntimeError && e.code === "precondition" && /plain HTTP is for loopback/.test(e.message),
  );
  assert.throws(
    () => requireAllowedScheme(new URL("file:///etc/passwd"), [""]),
    (e: unknown) => e instanceof RuntimeError && e.code === "precondition",
  );
});

Deno.test("an invalid mirror URL is rejected", () => {
  assert.throws(
    () => urls("nginx", { mirrors: { "docker.io": ["https://"] } }),
    (e: unknown) => e instanceof RuntimeError && e.code === "invalid",
  );
});
