import assert from "node:assert/strict";
import { create, toBinary } from "@bufbuild/protobuf";
import { EnrolResponse_MemberSchema, MemberRecordSchema } from "../../../proto/gen/hypercore/v1/member_pb.ts";
import { RecordSchema } from "../../../proto/gen/hypercore/v1/record_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import type { RecordKey } from "../records/core/kinds.ts";
import type { SignedRecord } from "../records/core/record.ts";
import type { RecordStore } from "../records/records.ts";
import { memoryStore } from "../records/testing.ts";
import { toWire } from "../records/wire.ts";
import { Enrollers, MAX_ENROLLED } from "./enrollers.ts";

/** A node with its record store, which signs with the identity of the node. */
interface Node {
  id: string;
  store: RecordStore;
}

async function node(): Promise<Node> {
  const store = await memoryStore();
  const { version } = await store.put("app/x", new Uint8Array());
  return { id: version.writer, store };
}

/** The cluster as one of its nodes sees it. */
class View implements AsyncDisposable {
  readonly #dir = Deno.makeTempDirSync({ prefix: "hc-enrollers-" });
  readonly #own: Node;
  readonly #opened: Enrollers[] = [];

  constructor(own: Node) {
    this.#own = own;
  }

  /** Starts the node. */
  async open(): Promise<Enrollers> {
    const { id: nodeId, store: records } = this.#own;
    const options = { nodeId, records, log: silentLog };
    const enrollers = await Enrollers.open(`${this.#dir}/enrollers.json`, options);
    this.#opened.push(enrollers);
    return enrollers;
  }

  /** Receives a record that `by` has written without knowledge of earlier revisions. */
  async receive(by: Node, key: string, tokenCreator?: string): Promise<void> {
    by.store.table.apply({ kind: "forgotten", key });
    by.store.table.apply({ kind: "progress", hasSynced: false, counter: this.#own.store.table.counter });
    const value = toBinary(MemberRecordSchema, create(MemberRecordSchema, { tokenCreator }));
    const record = await by.store.put(key as RecordKey, value) as SignedRecord;
    await this.#own.store.merge([create(RecordSchema, toWire(record))]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.#opened.map((enrollers) => enrollers.flush()));
    await Deno.remove(this.#dir, { recursive: true });
  }
}

Deno.test("an unreadable list of enrollers is not taken for a missing one", async () => {
  await using stack = new AsyncDisposableStack();
  const directory = stack.adopt(await Deno.makeTempDir(), (path) => Deno.remove(path));
  const { id: nodeId, store: records } = await node();
  await assert.rejects(
    Enrollers.open(directory, { nodeId, records, log: silentLog }),
    /Cannot read the nodes that admitted/,
  );
});

Deno.test("later records of a member do not change who enrolled it", async () => {
  const [first, own, bad, direct, invited, indirect] = await Promise.all(Array.from({ length: 6 }, node));
  const all = { first, own, bad, direct, invited, indirect };
  const from = (enrollers: Enrollers, { id: nodeId }: Node) =>
    Object.entries(all).filter(([, { id }]) => enrollers.isFrom(id, nodeId)).map(([name]) => name);
  await using view = new View(own);
  const enrollers = await view.open();
  for (const { id } of [first, own, bad]) await view.receive(first, `member/${id}`);
  await view.receive(bad, `member/${direct.id}`);
  await view.receive(first, `member/${invited.id}`, bad.id);
  await view.receive(direct, `member/${indirect.id}`);
  assert.deepEqual(from(enrollers, bad), ["direct", "invited"]);
  for (const { id } of [bad, direct, invited, indirect]) await view.receive(first, `member/${id}`);
  assert.deepEqual(from(enrollers, bad), ["direct", "invited"]);
  assert.deepEqual(from(enrollers, direct), ["indirect"]);
  await view.receive(bad, `denied/${direct.id}`);
  assert.deepEqual(from(enrollers, bad), ["direct", "invited", "indirect"]);
  await enrollers.flush();
  assert.deepEqual(from(await view.open(), bad), ["direct", "invited", "indirect"]);
});

Deno.test("members that only enrolled each other are suspected, old ones are not", async () => {
  const [first, own, renamed, one, two] = await Promise.all(Array.from({ length: 5 }, node));
  await using view = new View(own);
  for (const { id } of [first, own]) await view.receive(first, `member/${id}`);
  await own.store.put(`member/${renamed.id}`, new Uint8Array());
  await renamed.store.merge([create(RecordSchema, toWire(own.store.table.get(`member/${renamed.id}`)!))]);
  await renamed.store.put(`member/${renamed.id}`, Uint8Array.of(10, 1, 65));
  await own.store.merge([create(RecordSchema, toWire(renamed.store.table.get(`member/${renamed.id}`)!))]);
  const enrollers = await view.open();
  await view.receive(two, `member/${one.id}`);
  await view.receive(one, `member/${two.id}`);
  const suspected = [first, own, renamed, one, two].filter(({ id }) => enrollers.isFrom(id, "any"));
  assert.deepEqual(suspected, [one, two]);
  await enrollers.flush();
});

Deno.test("a member whose two enrollers have the same origin is not suspected", async () => {
  const own = await node();
  await using view = new View(own);
  const enrollers = await view.open();
  enrollers.adopt(
    Object.entries({ a: [own.id], b: ["a"], c: ["b", "a"], d: ["c"], e: ["c", "unknown"] }).map((
      [nodeId, enrolledBy],
    ) => create(EnrolResponse_MemberSchema, { nodeId, enrolledBy })),
  );
  assert.deepEqual(["a", "b", "c", "d", "e"].filter((id) => enrollers.isFrom(id, "revoked")), ["e"]);
});

Deno.test("rule 8: the number of members with known enrollers is limited", async () => {
  const own = await node();
  await using view = new View(own);
  const enrollers = await view.open();
  const members = Array.from(
    { length: MAX_ENROLLED + 1 },
    (_, i) => create(EnrolResponse_MemberSchema, { nodeId: `${i}`, enrolledBy: [own.id] }),
  );
  enrollers.adopt(members);
  assert.equal(enrollers.all.length, MAX_ENROLLED);
  assert.deepEqual(["0", `${MAX_ENROLLED}`].map((id) => enrollers.isFrom(id, "revoked")), [false, true]);
});
