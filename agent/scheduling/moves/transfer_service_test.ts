import assert from "node:assert/strict";
import type { HandlerContext } from "@connectrpc/connect";
import type { ReadVolumeRequest } from "../../../proto/gen/hypercore/v1/transfer_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { MAX_SENT_VOLUMES, transferService, type TransferServiceOptions } from "./transfer_service.ts";

Deno.test("a node sends a limited number of volumes at the same time", async () => {
  const names = Promise.withResolvers<string[]>();
  const manager = { get: () => ({ spec: {} }), volumesOf: () => names.promise };
  const { read } = transferService(fake<TransferServiceOptions>({ manager }));
  const context = { signal: new AbortController().signal } as HandlerContext;
  const request = { id: "web", volume: "data", companionIds: [] as string[] } as ReadVolumeRequest;
  const open = () => (read(request, context) as AsyncGenerator).next();
  const waiting = Array.from({ length: MAX_SENT_VOLUMES }, open);
  await assert.rejects(open(), { code: "exhausted" });
  names.resolve([]);
  for (const each of waiting) await assert.rejects(each, /does not have it/);
  await assert.rejects(open(), /does not have it/);
});
