import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import type { Lock } from "../../cluster/state/locks.ts";
import {
  type Address,
  conflicts,
  SAME_NAME_MS,
  STOP_WAIT_MS,
  Uniqueness,
  type UniquenessOptions,
} from "./uniqueness.ts";

const GRANTED: Lock = { kind: "granted", describe() {}, release: () => Promise.resolve() };
const STEP_MS = 50;

/**
 * Locks the name "web", which no workload has. `holderAt` returns who holds its lock after a time in milliseconds; the holder
 * "stopped" is a workload that was stopped. Returns the lock or the message of the error, and the elapsed time.
 */
async function lock(holderAt: (elapsedMs: number) => string | undefined) {
  using time = new FakeTime();
  const uniqueness = new Uniqueness(fake<UniquenessOptions>({
    baseUrl: () => "example.com",
    e2bHosts: () => undefined,
    locks: {
      take() {
        const holder = holderAt(time.nowMs);
        return Promise.resolve(holder === undefined ? GRANTED : { kind: "held", holder });
      },
    },
    core: { named: () => undefined, isStopped: (id: string) => id === "stopped" },
    schedules: { find: () => undefined },
    pools: { find: () => undefined },
    apps: { owner: () => undefined },
  }));
  let result: Lock | string | undefined;
  uniqueness.lock({ kind: "name", value: "web" }, "self")
    .then((lock) => result = lock, (error) => result = error.message);
  while (result === undefined) await time.tick(STEP_MS);
  return { result, elapsedMs: time.nowMs };
}

Deno.test("a name is refused if another spawn keeps its lock", async () => {
  const { result, elapsedMs } = await lock(() => "first");
  assert.equal(result, 'Cannot admit the workload: the name "web" belongs to first, which is being started');
  assert.ok(elapsedMs > SAME_NAME_MS && elapsedMs < 2 * SAME_NAME_MS, `after ${elapsedMs} ms`);
});

Deno.test("after a long wait, a name is not refused for a spawn that locks it briefly", async () => {
  const { result } = await lock((ms) => ms < 5_000 ? "stopped" : ms < 5_500 ? "brief" : undefined);
  assert.equal(result, GRANTED);
});

Deno.test("the wait for a name is limited even if the holder of its lock keeps changing", async () => {
  const { result, elapsedMs } = await lock((ms) => `spawn-${ms}`);
  assert.match(String(result), /belongs to spawn-\d+, which is being started$/);
  assert.ok(elapsedMs < STOP_WAIT_MS + SAME_NAME_MS, `after ${elapsedMs} ms`);
});

Deno.test("wildcards, www names and the ports 80 and 443 conflict in both directions", () => {
  const conflict = (a: string, b: string) => {
    const [kind, value] = a.split(/\/(.*)/);
    return conflicts({ kind, value } as Address, b);
  };
  const pairs: [string, string, boolean][] = [
    ["domain/a.org", "domain/www.a.org", true],
    ["domain/*.a.org", "domain/shop.a.org", true],
    ["domain/*.a.org", "domain/www.shop.a.org", true],
    ["domain/*.a.org", "domain/a.org", true],
    ["domain/*.a.org", "domain/*.a.org", true],
    ["domain/*.a.org", "domain/*.shop.a.org", false],
    ["domain/*.a.org", "domain/eu.shop.a.org", false],
    ["domain/a.org", "domain/shop.a.org", false],
    ["domain/shop", "name/shop", false],
    ["host port/443", "HTTP port/80", true],
    ["host port/80", "host port/443", true],
    ["host port/53", "host port/53/udp", false],
    ["host port/443/udp", "HTTP port/443", false],
    ["host port/400-500", "HTTP port/80", true],
    ["host port/1-9/udp", "host port/9-20/udp", true],
    ["host port/127.0.0.1:53", "host port/53", true],
    ["host port/127.0.0.1:53", "host port/[::1]:53", false],
    ["host port/8080", "HTTP port/8080", true],
    ["host port/8080", "HTTP port/80", false],
    ["HTTP port/443", "HTTP port/443", false],
  ];
  for (const [a, b, expected] of pairs) {
    assert.deepEqual([conflict(a, b), conflict(b, a)], [expected, expected], `${a} ${b}`);
  }
});
