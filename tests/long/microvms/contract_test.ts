import { killAndWait } from "../../e2e/support/processes.ts";
import { until } from "../../support/until.ts";
import { exhaustMemory } from "../../../runtime/container/testing.ts";
import { engineContract } from "../../../runtime/testing/engine_contract.ts";
import { vmBench } from "../../../runtime/vm/testing.ts";

engineContract("virtual machines", async () => {
  const bench = await vmBench();
  const { engine, site } = bench;
  return {
    ...bench,
    async crash(id) {
      Deno.kill(bench.pidOf(id, "qemu"), "SIGKILL");
      await until("it has ended", async () => (await engine.get(id)).status === "stopped");
    },
    exhaustMemory: (id) => exhaustMemory(engine, id),
    // The runtime starts it again.
    restartContainerd: async () =>
      await killAndWait(Number(await Deno.readTextFile(`${site.dir}/data/containerd/containerd.pid`))),
  };
});
