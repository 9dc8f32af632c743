import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { memoryIdentity } from "../../agent/trust/beacon/testing.ts";
import { VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { ClusterAdminService } from "../../proto/gen/hypercore/v1/cluster_pb.ts";
import {
  type LogChunk,
  StreamLogsRequestSchema,
  WorkloadService,
} from "../../proto/gen/hypercore/v1/workload_pb.ts";
import { MemoryEngine } from "../../runtime/testing/memory_engine.ts";
import { until } from "../support/until.ts";
import { callContext, startNodes, type TestNode } from "./nodes.ts";

const { signal } = new AbortController();

function spawn({ running }: TestNode, node: string) {
  const request = create(VmSpawnRequestSchema, { imageRef: "web:1", memory: 64, name: "web", node });
  return running.calls.spawn(request);
}

/** Reads a log; `lines` contains what was received so far. */
function read({ running }: TestNode, request: { id: string; follow: boolean; tail?: number }) {
  const lines: string[] = [];
  const read = async () => {
    const message = create(StreamLogsRequestSchema, request);
    const answers = running.methods(WorkloadService).streamLogs(message, callContext(signal));
    for await (const { data } of answers as AsyncIterable<LogChunk>) {
      if (data.length > 0) lines.push(new TextDecoder().decode(data));
    }
    return lines.join("");
  };
  return { lines, ended: read() };
}

Deno.test("logs outlive their workloads and follow them to other nodes", async (t) => {
  await using cluster = await startNodes(["n1", "n2", "n3"]);
  const { nodes: [n1, n2, n3] } = cluster;
  const { calls } = n1.running;

  await t.step("the log of a stopped workload is found by its name, the newest first", async () => {
    for (const node of [n2, n1, n3]) {
      const { id } = await spawn(n1, node.name);
      node.engine.writeLog(id, `${node.name}\n`);
      await calls.stop("web");
      for (const asked of [n1, n2]) {
        assert.equal(await read(asked, { id: "web", follow: true }).ended, `${node.name}\n`);
        assert.equal(await asked.running.calls.logs("web"), `${node.name}\n`);
      }
    }
    await assert.rejects(calls.logs("other"), { code: "not-found" });
  });

  await t.step(
    "a followed log continues after a move and ends with its workload",
    async () => {
      const { id } = await spawn(n1, "n2");
      n2.engine.writeLog(id, "a\nb\n");
      const reader = read(n1, { id: "web", follow: true, tail: 1 });
      await until("the reader follows", () => reader.lines.length === 1);
      for (const to of [n3, n1]) {
        for await (
          const _ of n2.running.methods(ClusterAdminService).move(
            { id, to: to.name, minUptimeMs: 0 } as never,
            callContext(signal),
          ) as AsyncIterable<unknown>
        );
        to.engine.writeLog(id, `${to.name}\n`);
        await until(`the log of ${to.name} is read`, () => reader.lines.at(-1) === `${to.name}\n`);
      }
      await calls.stop(id);
      assert.equal(await reader.ended, "b\nn3\nn1\n");
    },
  );
});

Deno.test("a followed log continues after a restart of the agent on its node", async () => {
  await using stack = new AsyncDisposableStack();
  const dataDir = await Deno.makeTempDir({ prefix: "hc-logs-" });
  stack.defer(() => Deno.remove(dataDir, { recursive: true }));
  const { nodes: [n1] } = stack.use(await startNodes(["n1"]));
  const { host, port } = n1.running.cluster.membership.self.address;
  const parts = { identity: memoryIdentity(), engine: new MemoryEngine() };
  const startSecond = () =>
    startNodes(["n2"], () => ({ config: { dataDir }, cluster: { joins: [`${host}:${port}`] }, parts }));
  let id = "";
  let reader: ReturnType<typeof read>;
  {
    await using _ = await startSecond();
    await until(
      "n1 knows n2",
      () => n1.running.cluster.core.nodes().some(({ header, name }) => header && name === "n2"),
    );
    id = (await spawn(n1, "n2")).id;
    parts.engine.writeLog(id, "a\nb\n");
    reader = read(n1, { id: "web", follow: true, tail: 1 });
    await until("the reader follows", () => reader.lines.length === 1);
  }
  parts.engine.writeLog(id, "while the agent was down\n");
  await using _ = await startSecond();
  await until("the missed line is read", () => reader.lines.length === 2);
  parts.engine.writeLog(id, "c\n");
  await until("the log is followed again", () => reader.lines.length === 3);
  await n1.running.calls.stop(id);
  assert.equal(await reader.ended, "b\nwhile the agent was down\nc\n");
});
