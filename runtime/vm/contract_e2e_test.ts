import { killAndWait } from "../../tests/e2e/support/processes.ts";
import { until } from "../../tests/support/until.ts";
import { exhaustMemory } from "../container/testing.ts";
import { engineContract } from "../testing/engine_contract.ts";
import { vmBench } from "./testing.ts";

/** The parts of the contract in which virtual machines take another path. Each boot takes seconds; `deno task microvms` runs all. */
const OWN_PATHS = /canceled create|a crash is|a prepared|a paused|counters|out of memory/;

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
}, Deno.env.get("HYPERCORE_CONTRACT") === "all" ? {} : { only: OWN_PATHS });
