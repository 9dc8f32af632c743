import type { LiveAgent } from "../../e2e/support/live_agent.ts";
import { until } from "../../support/until.ts";
import { call, CLUSTER_SERVICE } from "./row.ts";

const FILL_DEADLINE_MS = 600_000;

export interface Pool {
  name: string;
  image: string;
  size: number;
  diskBytes?: number;
}

/** Creates a pool on one node, and waits until all its members are ready. Disposal removes the pool. */
export async function fillPool(
  agent: LiveAgent,
  { name, image, size, diskBytes = 64 << 20 }: Pool,
): Promise<AsyncDisposable> {
  const request = {
    name,
    node: agent.name,
    image_ref: image,
    runtime: { name: "runc" },
    disk_bytes: diskBytes,
  };
  await call(agent, "hypercore.v1.PoolService/Create", {
    size,
    request: { ...request, cores: 1, memory: 64 },
  });
  await using undo = new AsyncDisposableStack();
  undo.defer(() => call(agent, `${CLUSTER_SERVICE}/Stop`, { id: name }));
  const line = `hypercore_pool_ready_members{pool="${name}"} ${size}\n`;
  await until(
    `the pool "${name}" is full`,
    async () => (await agent.metrics()).includes(line),
    FILL_DEADLINE_MS,
  );
  return undo.move();
}
