import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VmSpawnResponseSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { fake } from "../../tests/support/fake.ts";
import { Rendezvous } from "../cluster/core/rendezvous.ts";
import { spawnRequest } from "../cluster/core/testing.ts";
import { type LockRequest, Locks, type LocksOptions } from "../cluster/state/locks.ts";
import { ClusterEffects, type ClusterEffectsOptions } from "./cluster_effects.ts";

const ID = "0123456789ab";

Deno.test("rule 4b: the next candidate leaves a workload to one that is only slow", async () => {
  const ranking = new Rendezvous(["a", "b", "c"]), [first, second] = ranking.first(ID, 2);
  const locks = new Map<string, Locks>(), placers: string[] = [];
  const began = Promise.withResolvers<void>(), started = Promise.withResolvers<void>();

  /** Returns a function that has a node attempt the rescheduling. Gossip is slow too, so the node knows only the states that it fetches. */
  function candidate(nodeId: string): () => Promise<{ isContended?: boolean; error?: Error }> {
    let isLost = true;
    locks.set(
      nodeId,
      new Locks(fake<LocksOptions>({
        nodeId,
        core: { lockManagers: (key: string, count: number) => ranking.first(key, count) },
        network: {
          peer: (id: string) => ({
            lock: (request: LockRequest) => Promise.resolve(locks.get(id)!.handle(request)),
          }),
        },
        states: { catchUp: () => Promise.resolve(void (isLost = false)) },
      })),
    );
    return () =>
      new Promise((resolve) => {
        const effects = new ClusterEffects(fake<ClusterEffectsOptions>({
          locks: locks.get(nodeId),
          core: { isRescheduleDue: () => isLost, rescheduled: (_nowMs, result) => (resolve(result), []) },
          driver: { input: (give) => void give(0) },
          placer: {
            async place() {
              placers.push(nodeId);
              began.resolve();
              await started.promise;
              return { nodeId: "target", response: create(VmSpawnResponseSchema) };
            },
          },
          view: { nodeName: (id: string) => id },
          events: { emit() {} },
          apps: {},
          membership: {},
          manager: {},
          durable: {},
          signal: new AbortController().signal,
          log: silentLog,
        }));
        const workload = { id: ID, generation: 2n, request: spawnRequest(), createdAtMs: 0n, restarts: 0 };
        effects.perform({ kind: "reschedule", from: "dead", ...workload });
      });
  }

  const slow = candidate(first)(), next = candidate(second);
  await began.promise;
  assert.equal((await next()).isContended, true);
  started.resolve();
  assert.equal((await slow).error, undefined);
  await next();
  assert.deepEqual(placers, [first]);
});
