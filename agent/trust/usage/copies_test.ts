import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { createClient, createRouterTransport } from "@connectrpc/connect";
import { UsageCopyService, UsageDaySchema } from "../../../proto/gen/hypercore/v1/usage_pb.ts";
import { canonicalJson } from "../../../runtime/lib/json.ts";
import { silentLog as log } from "../../../runtime/lib/log.ts";
import type { PeerNetwork } from "../../cluster/peer/network.ts";
import type { KnownNode } from "../../rpc/ask_nodes.ts";
import { memoryIdentity } from "../beacon/testing.ts";
import { identityFields } from "../proof/export.ts";
import { copyService, sendCopies } from "./copies.ts";
import { signUsage } from "./record.ts";
import { UsageStore } from "./store.ts";
import { busyDay, FIRST_DAY_MS as dayMs } from "./testing.ts";

Deno.test("a node of 0.6.0 gets records without supplements, and the supplements after its upgrade", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path, { recursive: true }));
  const [store, copies] = await Promise.all(
    ["n1", "n2"].map((name) => UsageStore.open(`${dir}/${name}`, { log })),
  );
  const identity = memoryIdentity();
  const { nodeId } = identity;
  const day = create(UsageDaySchema, { nodeId, dayMs, writtenMs: dayMs, hasSupplements: true });
  const line = signUsage(busyDay(nodeId, { name: "shop", dayMs }), identity);
  await store.write(day, {
    identity: canonicalJson(identityFields(identity)),
    records: [{ name: "shop", line }],
  });

  let acceptsSupplements = false;
  const methods = copyService(
    "n2",
    () => Promise.resolve({ store: copies, meter: { save: () => Promise.resolve() } }),
  );
  const listDays = () => ({ days: copies.days(), acceptsSupplements });
  const peer = createClient(
    UsageCopyService,
    createRouterTransport((router) => router.service(UsageCopyService, { ...methods, listDays })),
  );
  const send = () =>
    sendCopies({
      nodeId,
      store,
      nodes: [{ id: "n2", life: "live", kind: "hypercore", isSelf: false } as KnownNode],
      network: { client: () => peer } as Pick<PeerNetwork, "client">,
      signal: new AbortController().signal,
    });
  const fieldsRead = async (acceptsSupplements: boolean) => {
    const [{ records }] = await Array.fromAsync(peer.read({ days: [day], acceptsSupplements }));
    return Object.keys(JSON.parse(records[0])).join();
  };

  await send();
  assert.equal(await fieldsRead(true), "body,hash,key,signature");
  const copy = copies.find(day);
  await send();
  assert.equal(copies.find(day), copy, "the same copy is not sent again");
  acceptsSupplements = true;
  await send();
  assert.equal(await fieldsRead(true), "body,hash,key,signature,supplement");
  assert.equal(await fieldsRead(false), "body,hash,key,signature");
});
