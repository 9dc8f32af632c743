import assert from "node:assert/strict";
import type { RouteChanges } from "../../../agent/proxy/types.ts";
import { FakeProxy } from "../../../agent/workloads/testing.ts";
import type { Machine } from "./machine.ts";
import { record } from "./timeline.ts";

/** A proxy that notices when requests for the database's HTTP port would no longer be served or wait. */
export class VisitedProxy extends FakeProxy {
  /** Number of changes of the routes after which visitors got an error at once. */
  refusals = 0;

  constructor(private readonly machine: Pick<Machine, "name">) {
    super();
  }

  override update(changes: RouteChanges) {
    const group = changes.get("shop/"), service = group?.services?.find(({ id }) => id === "shop/db");
    const isRouted = service?.replicas.some((replica) => group?.routes.some(({ id }) => id === replica.id));
    if (group !== undefined && !isRouted && !service?.isSwitching) {
      record(
        this.machine.name,
        `visitors are refused: the database ${group.outages?.at(0)?.reason ?? "is unknown"}`,
      );
      this.refusals++;
    }
    return super.update(changes);
  }
}

/** Returns a function that asserts that these machines have refused no visitor since this call, unless they had a fault themselves. */
export function watchVisitors(machines: readonly Machine[]): () => void {
  const before = machines.map((machine) => ({
    machine,
    proxy: machine.proxy,
    refusals: machine.proxy.refusals,
  }));
  return () => {
    for (const { machine, proxy, refusals } of before) {
      if (machine.proxy !== proxy || !machine.isHealthy) continue;
      assert(proxy.refusals === refusals, `${machine.name} refuses visitors instead of letting them wait`);
    }
  };
}
