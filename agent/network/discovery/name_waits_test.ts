import assert from "node:assert/strict";
import type { NetworkMember } from "../../proxy/names/member.ts";
import { Directory } from "./directory.ts";
import { NameWaits } from "./name_waits.ts";
import { replica, SELF } from "./testing.ts";

const OTHERS = [
  replica("shop/web", { address: "near" }),
  replica("shop/web.2", { address: "far", nodeId: "n2" }),
  replica("shop/worker", { address: "unready", status: "running" }),
  replica("blog/web", { address: "stranger", networks: ["blog"] }),
];

function db(options: Partial<Parameters<typeof replica>[1]> = {}): NetworkMember {
  return replica("shop/db", { address: "old", isAwaited: true, ...options });
}

/** Returns a function that takes the next replicas of the database, and says who waits where. */
function node() {
  const waits = new NameWaits();
  return (replicas: NetworkMember[], dead: string[] = []) => {
    const { state } = new Directory({ selfId: SELF, members: [...OTHERS, ...replicas], addresses: [] });
    const texts = waits.next(state, { deadNodes: new Set(dead), nowMs: 0 })
      .map(({ kind, address, clients }) => `${kind} ${address.replace(/^10\..*/, "virtual")}: ${clients}`);
    return [...new Set(texts)];
  };
}

Deno.test("ready neighbors wait from the end of a container until the next one listens", () => {
  const next = node();
  assert.deepEqual(next([db()]), []);
  assert.deepEqual(next([db({ status: "stopping" })]), ["address virtual: near", "address old: far"]);
  assert.deepEqual(next([db({ copies: [] })]), ["address virtual: near"]);
  assert.deepEqual(next([db({ address: "new", status: "running" })]), ["start new: near,far"]);
  assert.deepEqual(next([db({ address: "new", status: "running", isAwaited: false })]), []);
});

Deno.test("nobody waits for a first start, and no replica for another", () => {
  const next = node();
  assert.deepEqual(next([db({ status: "down", isAwaited: false })]), []);
  assert.deepEqual(next([db()]), []);
  assert.deepEqual(next([db(), db({ address: "new", slot: 2 })]), ["start new: near,far"]);
});

Deno.test("clients wait for a failover from a dead machine, but not for an absent agent", () => {
  const next = node(), unreachable = db({ nodeId: "n3", isLive: false });
  assert.deepEqual(next([unreachable]), []);
  assert.deepEqual(next([unreachable], ["n3"]), ["address virtual: near"]);
  assert.deepEqual(next([{ ...unreachable, isAwaited: false }], ["n3"]), []);
});
