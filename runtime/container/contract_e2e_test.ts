import { engineContract } from "../testing/engine_contract.ts";
import { EngineBench, exhaustMemory } from "./testing.ts";
import { containerdVersions } from "../../tests/support/containerd_versions.ts";

for (const { name, binDir } of await containerdVersions()) {
  engineContract(`containerd ${name}`, async () => {
    const bench = await EngineBench.start({ binDir });
    return {
      engine: bench.engine,
      id: () => bench.id(),
      spec: (id, options) => bench.spec(id, options),
      async crash(id) {
        const { pid } = await bench.engine.get(id);
        const exited = bench.client.tasks.wait({ containerId: id }, { timeoutMs: 60_000 });
        Deno.kill(pid, "SIGKILL");
        await exited;
      },
      exhaustMemory: (id) => exhaustMemory(bench.engine, id),
      restartContainerd: () => bench.containerd.restart(),
      [Symbol.asyncDispose]: () => bench[Symbol.asyncDispose](),
    };
  });
}
