import assert from "node:assert/strict";
import { IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents: [, , n3], neighbor: id } = trust;

  await test.step("a scope permits only its workloads, with their containment", async () => {
    const client = await trust.client("ci", "--role", "operate", "--scope", "shop");
    const ci = (...args: string[]) => client.cli(n3, ...args);
    const spawn = ["spawn", "--image", IMAGE, "--node", "n3", "--name"];
    const refusals: [string[], RegExp][] = [
      [["logs", id], /Cannot find workload/],
      [["exec", id, "true"], /Cannot find workload/],
      [["volume", "list"], /"ci" can only use the workloads of "shop"/],
      [[...spawn, "blog", "--dry-run"], /the name must be "shop"/],
      [[...spawn, "shop", "--dry-run", "--volume", "blog:/data"], /Cannot mount "blog"/],
      [[...spawn, "shop", "--dry-run", "--userns", "host"], /Cannot use user namespace "host"/],
    ];
    for (const [args, reason] of refusals) {
      await n3.ok(...args);
      assert.match((await ci(...args)).err, reason);
    }
    assert.equal((await ci(...spawn, "shop", "--volume", "shop:/data")).code, 0);
    assert.equal((await ci("exec", "shop", "touch", "/data/x")).code, 0);
    const { out } = await ci("list");
    assert(out.includes("shop") && !out.includes(id), out);
    assert.equal((await ci("stop", "shop", "--grace", "0")).code, 0);
  });
};
