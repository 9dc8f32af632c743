import assert from "node:assert/strict";
import { addressLines } from "./addresses.ts";

function lines(
  urls: string[],
  { address = "127.0.0.1:8000", ssh, privateUrls = [] }: {
    address?: string;
    ssh?: string;
    privateUrls?: string[];
  } = {},
) {
  const outcome = { urls, privateUrls, nodeHost: "10.0.0.1", unregisteredDomain: "localhost" };
  return addressLines(outcome, { api: { address }, io: { env: () => ssh } });
}

Deno.test("a published port is shown at the host by which the user has come", () => {
  const urls = ["http://10.0.0.1:81"];
  assert.deepEqual(lines(urls), urls);
  assert.deepEqual(lines(urls, { address: "ssh://root@alias" }), urls);
  assert.deepEqual(lines(urls, { address: "ssh://root@n1.example.org" }), ["http://n1.example.org:81"]);
  assert.deepEqual(lines(urls, { address: "n1:8000", ssh: "a 1 192.0.2.9 22" }), ["http://n1:81"]);
  assert.deepEqual(lines(urls, { ssh: "2001:db8::2 50000 2001:db8::1 22" }), ["http://[2001:db8::1]:81"]);
});

Deno.test("an address that a browser elsewhere cannot open says how to reach it", () => {
  assert.deepEqual(lines(["https://shop.example.org", "http://shop.localhost/a", "127.0.0.1:5432"]), [
    "https://shop.example.org",
    "curl --connect-to ::10.0.0.1: http://shop.localhost/a",
    "127.0.0.1:5432 (only on a node)",
  ]);
});

Deno.test("a private URL says so, and is not shown at a host that may be public", () => {
  const privateUrls = ["http://shop.localhost"];
  assert.deepEqual(lines(privateUrls, { address: "ssh://root@n1.example.org", privateUrls }), [
    "curl --connect-to ::10.0.0.1: http://shop.localhost  # for clients on a node or in a private network",
  ]);
});
