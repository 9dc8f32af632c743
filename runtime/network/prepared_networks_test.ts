import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { silentLog } from "../lib/log.ts";
import { PreparedNetworks } from "./prepared_networks.ts";

Deno.test("disposal waits for all removals, even if one of them fails", async () => {
  const second = Promise.withResolvers<void>();
  const created: string[] = [];
  let hasRemoved = false;
  const pool = new PreparedNetworks({
    hasUserNamespace: false,
    create: (id) => Promise.resolve(created.push(id) === 2 && second.resolve()),
    remove: async (id) => {
      if (id === created[0]) throw new Error("the network is busy");
      await setImmediate();
      hasRemoved = true;
    },
    log: silentLog,
  });
  pool.pause()[Symbol.dispose]();
  await second.promise;
  await assert.rejects(pool[Symbol.asyncDispose](), /the network is busy/);
  assert(hasRemoved);
});

Deno.test("a network that is being created gives up its address when the pool is cleared", async () => {
  const creating = Promise.withResolvers<AbortSignal>();
  const pool = new PreparedNetworks({
    hasUserNamespace: false,
    create(_id, signal) {
      creating.resolve(signal);
      return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
    },
    remove: () => Promise.reject(new Error("there is no network")),
    log: silentLog,
  });
  await using _pool = pool;
  pool.pause()[Symbol.dispose]();
  const signal = await creating.promise;
  await pool.clear();
  assert(signal.aborted);
});
