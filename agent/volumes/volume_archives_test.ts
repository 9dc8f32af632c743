import assert from "node:assert/strict";
import { createContextValues, type HandlerContext } from "@connectrpc/connect";
import { localArchives, type LocalArchivesParts, MAX_ARCHIVES } from "./volume_archives.ts";

Deno.test("a node exports and imports a limited number of volumes at the same time", async () => {
  const archives = localArchives({} as LocalArchivesParts);
  const ended = Promise.withResolvers<IteratorResult<never>>();
  const requests = { [Symbol.asyncIterator]: () => ({ next: () => ended.promise }) };
  const { signal } = new AbortController();
  const context = { signal, values: createContextValues(), requestHeader: new Headers() } as HandlerContext;
  const open = async () => void await archives.import(requests, context);
  const waiting = Array.from({ length: MAX_ARCHIVES }, open);
  await assert.rejects(open(), { code: "exhausted" });
  ended.resolve({ done: true, value: undefined });
  for (const each of waiting) await assert.rejects(each, /no name was given/);
  await assert.rejects(open(), /no name was given/);
});
