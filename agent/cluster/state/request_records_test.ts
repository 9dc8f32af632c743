import assert from "node:assert/strict";
import { toJsonString } from "@bufbuild/protobuf";
import { WorkloadStateSchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { memoryStore } from "../records/testing.ts";
import { spawnRequest, workload } from "../core/testing.ts";
import { RequestRecords } from "./request_records.ts";

const SECRET = "s3cret";

/** Returns the records of node "a". Each workload has a secret in its request. `restart` returns those of its next agent. */
async function setUp() {
  const records = await memoryStore();
  const warnings: string[] = [];
  const denied = new Set<string>();
  const request = spawnRequest({ env: [`KEY=${SECRET}`], args: [SECRET] });
  const restart = () =>
    new RequestRecords({
      nodeId: "a",
      nodeName: "n1",
      records,
      enrolled: { isDenied: (id) => denied.has(id) },
      apps: {
        templateOf: () => undefined,
        dependenciesOf: () => [],
        groupOf: () => ({ services: [], volumes: [], slotIds: [] }),
      },
      log: { ...silentLog, warn: (message) => void warnings.push(message) },
      ownRequests: () => new Map(Array.from({ length: 20 }, (_, i) => [`w${i}`, request])),
    });
  return { records, denied, warnings, restart, requests: restart() };
}

const plan = (...ids: string[]) => ({ wanted: ids.map((id) => workload(id)), kept: [] });
const idsOf = (requests: RequestRecords) => [...requests.ofNode("a")?.instances.keys() ?? []].sort();

Deno.test("a stored request is sealed, and its workload is listed without secrets", async () => {
  const { records, requests, restart } = await setUp();
  await requests.store(plan("w0"));
  const [record] = records.list("request/");
  assert.ok(record.isSealed && !new TextDecoder().decode(record.value).includes(SECRET));
  const { state, request } = restart().ofNode("a")!.instances.get("w0")!;
  assert.deepEqual(request.env, [`KEY=${SECRET}`]);
  assert.ok(state.requestIsCut && !toJsonString(WorkloadStateSchema, state).includes(SECRET));
});

Deno.test("a request is written again after a change, but not after a restart", async () => {
  const { records, requests, restart } = await setUp();
  await requests.store(plan("w0"));
  const { digest } = records.table;
  await restart().store({ wanted: [workload("w0", { generation: 2n })], kept: [] });
  await requests.store({ wanted: [], kept: ["w0"] });
  assert.equal(records.table.digest, digest);
  await requests.store({
    wanted: [workload("w0", { sourceRequest: spawnRequest({ name: "web" }) })],
    kept: [],
  });
  assert.equal(requests.ofNode("a")!.instances.get("w0")!.request.name, "web");
});

Deno.test("rule 8: new requests reuse the keys of removed ones", async () => {
  const { records, requests } = await setUp();
  for (let i = 1; i < 20; i++) {
    await requests.store(plan("w0", `w${i}`));
    assert.deepEqual(idsOf(requests), ["w0", `w${i}`]);
    if (i % 2 === 0) await requests.store(plan("w0"));
  }
  assert.equal(records.table.usage.requests.size, 2);
});

Deno.test("a node repairs its requests after others have removed or damaged them", async () => {
  const { records, requests } = await setUp();
  const wanted = plan("w0", "w1", "w2");
  for (let i = 0; i < 2; i++) await requests.store(wanted);
  await requests.remove("a", ["w1"]);
  await records.put("request/a/2", Uint8Array.of(255));
  assert.deepEqual(idsOf(requests), ["w0"]);
  await requests.store(wanted);
  assert.deepEqual(idsOf(requests), ["w0", "w1", "w2"]);
});

Deno.test("a node counts as left until its next agent starts, or it is revoked", async () => {
  const { requests, restart, denied } = await setUp();
  await requests.store(plan("w0"));
  await requests.leave();
  await requests.store(plan());
  assert.equal(restart().ofNode("a")!.hasLeft, true);
  denied.add("a");
  assert.deepEqual([restart().ofNode("a")!.hasLeft, [...requests.memberIds()]], [false, []]);
  denied.clear();
  await restart().store(plan("w0"));
  assert.equal(requests.ofNode("a")!.hasLeft, false);
});

Deno.test("a request that cannot be read is logged once", async () => {
  const { records, requests, warnings } = await setUp();
  await records.put("request/a/0", new Uint8Array([0xff]), { isSecret: true });
  assert.deepEqual(
    [idsOf(requests), idsOf(requests), warnings],
    [[], [], ["cannot read the stored configuration of a workload"]],
  );
});

Deno.test("a member counts for the majority from its first record until it leaves", async () => {
  const { records, requests } = await setUp();
  const { version: { writer } } = await records.put("member/never-started", new Uint8Array());
  await records.put(`member/${writer}`, new Uint8Array());
  assert.deepEqual([...requests.activeMemberIds()], [writer]);
  await records.put(`left/${writer}`, Uint8Array.of(1));
  assert.deepEqual([...requests.activeMemberIds()], []);
});
