import assert from "node:assert/strict";
import { fromJson, type JsonObject } from "@bufbuild/protobuf";
import { VmSpawnRequestSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { fake } from "../../../tests/support/fake.ts";
import { memoryStore } from "../../cluster/records/testing.ts";
import { pinnedDirectories } from "../../spec/directories.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import { chooseByDirectories, type DirectoryUse } from "./directory_choice.ts";
import { DirectoryRecords, type DirectoryRecordsOptions, MAX_FORMER_USES } from "./directory_records.ts";

const NODES = ["n1", "n2", "n3"].map((id) => ({ id, name: id, tags: { rack: id } }));

function request(source: string, fields: JsonObject = {}) {
  return fromJson(VmSpawnRequestSchema, { mounts: [{ type: "bind", source, target: "/data" }], ...fields });
}

function replica(service: string, slot = 1) {
  return { replica: { application: "shop", service, slot } };
}

function use(nodeId: string, fields: Partial<DirectoryUse> = {}): DirectoryUse {
  return { owner: "shop", service: "db", slot: 1, nodeId, nodeName: nodeId, paths: ["/srv/db"], ...fields };
}

async function directoryRecords(exists: (owner: string) => boolean): Promise<DirectoryRecords> {
  return new DirectoryRecords(fake<DirectoryRecordsOptions>({ records: await memoryStore(), exists }));
}

/** Returns the allowed nodes and, in parentheses, the preferred ones. */
function choice(source: string, fields: JsonObject, ...uses: DirectoryUse[]): string {
  const { allowed, preferred } = chooseByDirectories(request(source, fields), { uses, candidates: NODES });
  return `${allowed.map(({ id }) => id)}${preferred.length > 0 ? ` (${preferred.map(({ id }) => id)})` : ""}`;
}

Deno.test("only writable directories are pinned, unless the mount says otherwise", () => {
  const mounts: JsonObject[] = [
    { type: "bind", source: "/srv//a/../db/" },
    { type: "bind", source: "/srv/www", readOnly: true },
    { type: "bind", source: "/srv/media", readOnly: true, pinned: true },
    { type: "bind", source: "/mnt/nfs", pinned: false },
    { type: "volume", source: "data" },
  ];
  assert.deepEqual(pinnedDirectories(fromJson(VmSpawnRequestSchema, { mounts })), ["/srv/db", "/srv/media"]);
});

Deno.test("a service goes to the node with its data, and prefers one with related data", () => {
  const schedule = use("n3", { owner: "5c4ed01e0000", service: "5c4ed01e0000" });
  const cases: [string, JsonObject, DirectoryUse[], string][] = [
    ["/srv/db", replica("db"), [], "n1,n2,n3"],
    ["/srv/db", replica("db", 2), [use("n2")], "n2"],
    ["/srv/moved", replica("db"), [use("n2")], "n2"],
    ["/srv/db/wal", replica("backup"), [use("n2")], "n2"],
    ["/srv", replica("browser"), [use("n2")], "n2"],
    ["/srv/db", replica("db"), [use("n2"), use("n3", { service: "other" })], "n2"],
    ["/srv/db", { job: { scheduleId: schedule.owner } }, [schedule, use("n2")], "n3"],
    ["/srv/db2", replica("web"), [use("n2")], "n1,n2,n3 (n2)"],
    ["/srv/db", { name: "other" }, [use("n2")], "n1,n2,n3 (n2)"],
    ["/srv/db", {}, [use("n2", { owner: "", service: "" })], "n1,n2,n3 (n2)"],
    ["/srv/db2", {}, [use("n2", { owner: "", service: "" })], "n1,n2,n3"],
    // The ranking applies the constraints.
    ["/srv/db", { ...replica("db"), constraints: ["rack=n1"] }, [use("n2")], "n2"],
    ["/srv/db", { ...replica("db"), constraints: ["node.name=n1"] }, [use("n2")], "n1,n2,n3"],
    // Nobody has asked for the node of a tie, so the ranking must find no node instead of an empty directory.
    ["/srv/db", { ...replica("db"), homeTie: { node: "n1" } }, [use("n2")], "n2"],
    ["/srv/db", { ...replica("db2"), constraints: ["rack=n1"] }, [use("n2")], "n1,n2,n3 (n2)"],
  ];
  for (const [source, fields, uses, expected] of cases) {
    assert.equal(choice(source, fields, ...uses), expected, `${source} ${JSON.stringify(fields)}`);
  }
});

Deno.test("with one replica per node, each keeps a node of its own", () => {
  const slot = (number: number) => ({ ...replica("db", number), onePerNode: true });
  const [first, second, third] = ["n1", "n2", "n3"].map((id, i) => use(id, { slot: i + 1 }));
  assert.equal(choice("/srv/db", slot(2), first), "n2,n3");
  assert.equal(choice("/srv/db", slot(2), first, second, third), "n2");
  assert.throws(() => choice("/srv/db", slot(4), first, second, third), /each node has a replica of "db"/);
});

Deno.test("data on an unreachable node, or on two nodes, is refused with the way out", () => {
  assert.throws(
    () => choice("/srv/db", replica("db"), use("n4")),
    /directory "\/srv\/db" is on "n4", which is unreachable; .*"node.hostname == NODE"/,
  );
  const uses = [use("n1"), use("n2")];
  assert.throws(() => choice("/srv/db", replica("db"), ...uses), /is on "n1" and "n2"; choose one with/);
  const { allowed } = chooseByDirectories(request("/srv/db", replica("db")), {
    uses,
    candidates: NODES,
    to: "n2",
  });
  assert.deepEqual(allowed, [NODES[1]]);
});

Deno.test("rule 8: the records of directories whose owners are gone are limited", async () => {
  const directories = await directoryRecords((owner) => owner === "kept");
  const add = (name: string) => directories.add(request("/srv/db", { name }), NODES[0]);
  for (const name of ["kept", "oldest"]) await add(name);
  await Promise.all(Array.from({ length: MAX_FORMER_USES - 2 }, (_, i) => add(`w${i}`)));
  for (const name of ["a", "b", "newest"]) await add(name);
  const owners = directories.uses().map(({ owner }) => owner);
  assert.deepEqual(["kept", "oldest", "newest"].map((name) => owners.includes(name)), [true, false, true]);
  assert.equal(owners.length, MAX_FORMER_USES + 2);
});

Deno.test("a start that has failed leaves no record of a new node", async () => {
  const directories = await directoryRecords(() => true);
  const db = request("/srv/db", { name: "db" });
  await (await directories.add(db, NODES[0])).confirm();
  for (const node of NODES) await (await directories.add(db, node)).undo();
  assert.deepEqual(directories.uses().map(({ nodeId }) => nodeId), ["n1"]);
});

Deno.test("a first placement waits for another of its application, and learns its node", async () => {
  const [records, remote] = [await memoryStore(), await memoryStore()];
  const db = request("/srv/db", replica("db"));
  await new DirectoryRecords(fake<DirectoryRecordsOptions>({ records: remote })).add(db, NODES[1]);
  const released: (string | undefined)[] = [];
  const release = (nodeId?: string) => Promise.resolve(void released.push(nodeId));
  const answers = [{ kind: "held" as const }, { kind: "granted" as const, changedOn: "n3", release }];
  const directories = new DirectoryRecords(fake<DirectoryRecordsOptions>({
    nodeId: "n1",
    records,
    locks: { take: () => Promise.resolve(answers.shift()!) },
    recordSync: {
      catchUpAll: () => records.put(remote.list("")[0].key as RecordKey, remote.list("")[0].value!),
    },
  }));
  {
    await using _lock = await directories.lock(db);
    assert.equal(choice("/srv/db", replica("db"), ...directories.uses()), "n2");
  }
  assert.deepEqual(released, ["n1"]);
});
