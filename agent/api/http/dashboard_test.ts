import assert from "node:assert/strict";
import { type Page, Pages } from "./dashboard.ts";

Deno.test("a page that cannot be read is read again at the next request", async () => {
  const page: Page = { headers: {}, body: new Uint8Array() };
  const results = [Promise.reject(new Error("too many open files")), Promise.resolve(page)];
  const pages = new Pages(() => results.shift()!, true);
  await assert.rejects(pages.get("/"), /too many open files/);
  assert.equal(await pages.get("/"), page);
  assert.equal(await pages.get("/"), page);
});
