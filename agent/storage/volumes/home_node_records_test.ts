import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { HomeGroupSchema } from "../../../proto/gen/hypercore/v1/home_pb.ts";
import { DENIED_PREFIX } from "../../cluster/records/core/record.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { HomeNodeRecords } from "./home_node_records.ts";

const VOLUME = "blog.data";

async function twoNodes() {
  const records = await memoryStore();
  const [a, b] = ["a", "b"].map((nodeId) => new HomeNodeRecords({ nodeId, records }));
  const ask = (homes: HomeNodeRecords, askedAtMs: number) =>
    homes.publish("blog", { node: "", askedAtMs, folders: [{ path: "/srv/data", volume: VOLUME }] });
  return {
    records,
    a,
    b,
    ask,
    roles: () => [a.of("blog")?.nodeId, ...a.former().map(({ nodeId }) => nodeId)],
  };
}

Deno.test("a former home node becomes the home node again only when root asks again", async () => {
  const { a, b, ask, roles } = await twoNodes();
  await ask(a, 1);
  await ask(b, 2);
  await ask(a, 1);
  assert.deepEqual(roles(), ["b", "a"]);
  await b.withdraw("blog");
  assert.deepEqual(roles(), [undefined, "a"]);
  await ask(a, 3);
  await b.withdraw("blog");
  assert.deepEqual([roles(), b.published()], [["a"], []]);
});

Deno.test("a home whose clock was a year ahead can be replaced", async () => {
  const { a, b, ask, roles } = await twoNodes();
  await ask(a, Date.now() + 365 * 86_400_000);
  await ask(b, Date.now());
  assert.deepEqual(roles(), ["b", "a"]);
});

Deno.test("a lost home is still named, but holds on to no volume", async () => {
  const { records, a, b, ask } = await twoNodes();
  await ask(a, 1);
  await records.put(`${DENIED_PREFIX}a`, new Uint8Array());
  assert.deepEqual([b.of("blog")?.isLost, b.ofVolumes([VOLUME])], [true, undefined]);
});

Deno.test("a new request of root ends the effect of an explicit move", async () => {
  const { a, b, ask } = await twoNodes();
  await ask(a, 1);
  const moved = () => ({ home: a.nodeOf("blog")!, group: create(HomeGroupSchema, { name: VOLUME }) });
  await b.setMovedAway(moved(), true);
  assert(a.isMovedAway(moved()));
  await ask(a, 2);
  assert(!a.isMovedAway(moved()));
});
