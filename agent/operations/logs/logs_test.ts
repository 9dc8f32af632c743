import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { createContextValues, type HandlerContext, type ServiceImpl } from "@connectrpc/connect";
import { LogService, ReadLogsRequestSchema } from "../../../proto/gen/hypercore/v1/log_pb.ts";
import type { StreamLogsRequest } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import type { ContainerLog } from "../../../runtime/engine.ts";
import { sleep } from "../../../runtime/lib/async.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { CLIENT } from "../../rpc/principal.ts";
import type { Scope } from "../../rpc/scope.ts";
import { NEXT_LINES_MS } from "./history.ts";
import { logTag, MAX_LOG_KEYS, mayHaveLogs } from "./log_tag.ts";
import { serveLogs } from "./mod.ts";
import { MAX_LOG_NAMES } from "./selection.ts";
import { LIST_LOGS_MS, listLocalLogs } from "./survey.ts";
import type { LogEvent, LogsOptions } from "./types.ts";

const NOT_STOPPED = { isStopped: () => false, isAdopted: () => false };

/** A log whose lines are the times at which they were written. */
type FakeLog = ContainerLog & { times: number[] };

interface FakeNode {
  logs: FakeLog[];
  fault?: "silent" | "stalls" | "grows";
}

function log(id: string, times: number[], fields: Partial<ContainerLog> = {}): FakeLog {
  const [createdMs, removedMs] = [times[0], times.at(-1)];
  return { id, name: "shop/web.1", applicationId: "a1", createdMs, removedMs, times, ...fields };
}

/** Other nodes with the logs of the application "shop", as this node sees them. */
class Cluster {
  /** Names of the nodes that were asked for their lists. */
  readonly asked: string[] = [];
  /** Largest number of streams that were open at a time. */
  mostStreams = 0;
  #streams = 0;

  constructor(readonly nodes: Record<string, FakeNode>) {}

  /** Returns the lines and the missing nodes of a call. */
  async read(fields: MessageInitShape<typeof ReadLogsRequestSchema> = {}, scope?: Scope): Promise<string[]> {
    const methods = serveLogs(this.#options()).clientApis![0].methods as unknown as ServiceImpl<
      typeof LogService
    >;
    const principal = { name: "ci", role: "operate" } as const;
    const values = createContextValues().set(CLIENT, { principal, host: "", scope });
    const context = { values, signal: new AbortController().signal } as HandlerContext;
    const request = create(ReadLogsRequestSchema, { names: ["shop"], ...fields } as typeof fields);
    const responses = await Array.fromAsync(
      methods.read(request, context) as AsyncIterable<{ event: LogEvent }>,
    );
    return responses.flatMap(({ event }) => {
      if (event.case === "missing") return `${event.value.node}: ${event.value.reason}`;
      return event.case === "lines" ? new TextDecoder().decode(event.value.data).trim() : [];
    });
  }

  #options(): LogsOptions {
    const nodes = Object.entries(this.nodes);
    const instances = nodes.flatMap(([nodeId, { logs }]) =>
      logs.filter(({ removedMs }) => removedMs === undefined).map(({ id, applicationId }) => {
        const replica = { application: "shop", service: "web", slot: 1, applicationId };
        return { nodeId, workload: { id, sourceRequest: { replica } } };
      })
    );
    const core = {
      nodes: () =>
        nodes.map(([id, { logs }]) => {
          const tags = logTag(logs, NOT_STOPPED);
          return { id, name: id, kind: "hypercore", life: "live", header: { tags } };
        }),
      nodeName: (id: string) => id,
      isStopped: () => false,
      replicas: () => instances,
      find: (id: string) => ({
        kind: "found",
        id,
        instances: instances.filter(({ workload }) => workload.id === id),
      }),
    };
    return fake<LogsOptions>({
      nodeId: "self",
      core: core as never,
      schedules: { find: () => undefined, ofServices: () => [] },
      manager: { async *watch() {} },
      enrolled: { everyone: [], isDenied: () => false },
      apps: {
        names: new Set(["shop"]),
        idsOf: () => ["a1"],
        record: () => undefined,
        revisions: { get: () => undefined },
        rollout: () => undefined,
        releases: () => [],
        watch() {},
      },
      network: { client: (_service: unknown, nodeId: string) => this.#client(nodeId) as never },
    });
  }

  #client(nodeId: string) {
    const { logs, fault } = this.nodes[nodeId];
    return {
      list: async (request: Parameters<typeof listLocalLogs>[0], { timeoutMs }: { timeoutMs: number }) => {
        this.asked.push(nodeId);
        if (fault !== "silent") return { logs: listLocalLogs(request, fake({ listLogs: () => logs })) };
        await sleep(timeoutMs);
        throw new RuntimeError("timeout", "Cannot list", { isWhole: true });
      },
      streamLogs: (request: StreamLogsRequest, { signal }: { signal: AbortSignal }) =>
        this.#stream(this.nodes[nodeId], request, signal),
    };
  }

  async *#stream({ logs, fault }: FakeNode, { id, tail }: StreamLogsRequest, signal: AbortSignal) {
    this.mostStreams = Math.max(this.mostStreams, ++this.#streams);
    for (const time of logs.find((each) => each.id === id)!.times.slice(-(tail ?? Infinity))) {
      yield { data: new TextEncoder().encode(`${time}\n`), position: "", writtenMs: BigInt(time) };
      if (fault === "stalls") await sleep(100 * NEXT_LINES_MS, signal);
    }
    if (fault === "grows") logs[0].times.push(logs[0].times.at(-1)! + 1);
    this.#streams--;
  }
}

const RUNNING = { removedMs: undefined };

Deno.test("the lines of containers that ran at the same time are merged, also for a tail", async () => {
  const cluster = new Cluster({
    n1: { logs: [log("a", [1, 3]), log("serving", [4, 6, 9], RUNNING)] },
    n2: { logs: [log("b", [2]), log("failed", [5, 7, 8])] },
  });
  const all = ["1", "2", "3", "4", "5", "6", "7", "8", "9"];
  assert.deepEqual(await cluster.read(), all);
  for (let tail = 1; tail <= 10; tail++) assert.deepEqual(await cluster.read({ tail }), all.slice(-tail));
  assert.deepEqual(await cluster.read({ tail: 0 }), []);
});

Deno.test("a log that grows while its tail is counted keeps its first lines", async () => {
  const cluster = new Cluster({
    n1: { logs: [log("a", [1, 2])] },
    n2: { logs: [log("serving", [3, 4], RUNNING)], fault: "grows" },
  });
  assert.deepEqual(await cluster.read({ tail: 10 }), ["1", "2", "3", "4", "5"]);
});

Deno.test("a long history is read with few streams at a time", async () => {
  const logs = Array.from({ length: 1_000 }, (_, i) => log(`c${i}`, [2 * i + 1, 2 * i + 2]));
  const cluster = new Cluster({ n1: { logs } });
  assert.equal((await cluster.read()).length, 2_000);
  assert.equal(cluster.mostStreams, 1);
});

Deno.test("of thousands of nodes only those with logs of the application are asked", async () => {
  const others = Array.from(
    { length: 3_000 },
    (_, i) => [`m${i}`, { logs: [log("x", [1], { name: `app${i}/web.1` })] }],
  );
  const cluster = new Cluster({ ...Object.fromEntries(others), n1: { logs: [log("a", [1])] } });
  assert.deepEqual(await cluster.read(), ["1"]);
  assert.deepEqual(cluster.asked, ["n1"]);
});

Deno.test("a node with the logs of too many applications to publish is always asked", () => {
  const tagOf = (count: number) => {
    const logs = Array.from({ length: count }, (_, i) => log("x", [1], { name: `app${i}/web.1` }));
    return Object.values(logTag(logs, NOT_STOPPED))[0];
  };
  assert.deepEqual([0, MAX_LOG_KEYS, MAX_LOG_KEYS + 1].map((count) => mayHaveLogs(tagOf(count), ["shop"])), [
    false,
    false,
    true,
  ]);
});

Deno.test("slow nodes are named, and do not hold up the others", async () => {
  using time = new FakeTime();
  const read = new Cluster({
    n1: { logs: [log("a", [1, 9])] },
    n2: { logs: [log("b", [2])], fault: "silent" },
    n3: { logs: [log("c", [3, 4]), log("d", [5])], fault: "stalls" },
  }).read();
  await time.tick(LIST_LOGS_MS + NEXT_LINES_MS + 1_000);
  assert.deepEqual(
    [...new Set(await read)],
    ["n2: the node did not answer in time", "1", "3", "n3: the node did not answer in time", "5", "9"],
  );
});

Deno.test("a token with a scope gets no log that may be of an earlier application", async () => {
  const logs = [
    log("earlier", [1], { applicationId: "a0" }),
    log("left-running", [2], { applicationId: "a0", ...RUNNING }),
    log("unknown", [3], { applicationId: "" }),
    log("own", [4]),
    log("upgraded", [5], { applicationId: "", ...RUNNING }),
  ];
  const cluster = new Cluster({ n1: { logs } });
  assert.deepEqual(await cluster.read(), ["3", "4", "5"]);
  assert.deepEqual(await cluster.read({}, fake<Scope>({ covers: () => true })), ["4", "5"]);
});

Deno.test("a call for logs has a limited number of names", async () => {
  for (const count of [0, MAX_LOG_NAMES + 1]) {
    await assert.rejects(new Cluster({}).read({ names: Array(count).fill("shop") }), { code: "invalid" });
  }
});
