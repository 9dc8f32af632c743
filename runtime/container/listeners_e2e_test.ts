import assert from "node:assert/strict";
import { sharedBench } from "../../tests/support/shared_bench.ts";
import type { ContainerInfo, ContainerSpec } from "../engine.ts";

Deno.test("a container listens if others can reach one of its sockets", async () => {
  const bench = await sharedBench();
  const { engine } = bench;
  const { signal } = new AbortController();
  await using stack = new AsyncDisposableStack();
  /** Starts a container, and returns once httpd has bound its socket and gone to the background. */
  const start = async (script: string, options: Partial<ContainerSpec> = {}): Promise<ContainerInfo> => {
    const id = bench.id();
    const args = ["sh", "-c", `${script} && echo ready && exec sleep 1d`];
    stack.defer(() => engine.remove(id, { graceMs: 0 }));
    const container = await engine.create(bench.spec(id, { args, ...options }));
    for await (const { data } of engine.logs(id, { follow: true })) {
      assert.equal(new TextDecoder().decode(data), "ready\n");
      break;
    }
    return container;
  };
  const owner = await start("httpd -p 127.0.0.1:8080");
  assert.equal(await engine.isListening(owner, { signal }), false, "loopback does not count");

  const networkMode = { type: "container", id: owner.id } as const;
  const server = await start("httpd -p 8081", { networkMode });
  const worker = await start("true", { networkMode });
  const found = await Promise.all(
    [owner, server, worker].map((each) => engine.isListening(each, { signal })),
  );
  assert.deepEqual(found, [true, true, false]);

  // Reads the sockets from within, as for a microVM.
  assert.equal(await engine.isListening({ ...server, runtime: "vm" }, { signal }), true);
});
