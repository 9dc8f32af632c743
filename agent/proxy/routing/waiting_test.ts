import assert from "node:assert/strict";
import { sleep } from "../../../runtime/lib/async.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { HttpError, type Retry } from "../http_error.ts";
import { DEFAULT_LIMITS } from "../limits.ts";
import { BATCH, RETRY_MS, SLOT_BYTES, Wait, WaitingRequests } from "./waiting.ts";

/** Requests for a site that fails for `reason`, and without one answers after `responseMs`. */
class Site {
  reason?: Retry["reason"] = "switching";
  responseMs = 1;
  attempts = 0;
  mostOpen = 0;
  answered = 0;
  failed = 0;
  #open = 0;

  constructor(readonly all = waitingRequests(), readonly workload = "shop") {}

  ask(count: number, { client = "192.0.2.1", bytes = 100 } = {}): void {
    for (let i = 0; i < count; i++) {
      new Wait(this.all, { client, bytes }).repeat(this.#error(), () => this.#attempt())
        .then(() => this.answered++, () => this.failed++);
    }
  }

  async #attempt(): Promise<void> {
    this.attempts++;
    if (this.reason) throw this.#error();
    this.mostOpen = Math.max(this.mostOpen, ++this.#open);
    await sleep(this.responseMs);
    this.#open--;
  }

  #error(): HttpError {
    return new HttpError(503, "down", {
      retry: { hostPort: 80, workload: this.workload, reason: this.reason! },
    });
  }
}

function waitingRequests(slots = 1_000): WaitingRequests {
  return new WaitingRequests(
    { ...DEFAULT_LIMITS, maxWaitingBytes: slots * SLOT_BYTES },
    { waitingRequests: 0 },
  );
}

Deno.test("requests wait 30 s for a switch, and 2 s for the news of one", async () => {
  using time = new FakeTime();
  const cases = [
    ["switching", "switching", 30_000],
    ["refused", "refused", 2_000],
    ["refused", "switching", 30_000],
    ["switching", "refused", 30_000],
  ] as const;
  for (const [first, later, waitMs] of cases) {
    const site = new Site();
    site.reason = first;
    site.ask(100);
    await time.tick(1_900);
    site.reason = later;
    await time.tick(waitMs - 1_901);
    assert.equal(site.failed, 0);
    await time.tick(1);
    assert.deepEqual([site.failed, site.all.slots.size, site.all.counters.waitingRequests], [100, 0, 0]);
  }
});

Deno.test("one request tries for all, and the others follow at the workload's pace", async () => {
  using time = new FakeTime();
  const site = new Site();
  site.ask(500);
  await time.tick(10 * RETRY_MS);
  assert.equal(site.attempts, 10);
  site.reason = undefined;
  site.all.routesChanged();
  await time.tick(RETRY_MS - 1);
  assert.deepEqual([site.answered, site.mostOpen], [500, BATCH]);
});

Deno.test("slow responses do not keep the other requests waiting", async () => {
  using time = new FakeTime();
  const site = new Site();
  site.ask(5 * BATCH);
  Object.assign(site, { reason: undefined, responseMs: 60_000 });
  await time.tick(6 * RETRY_MS);
  assert.equal(site.mostOpen, 5 * BATCH);
});

Deno.test("rule 8: waiting requests are limited in number and bytes, and keep nobody out", async () => {
  using time = new FakeTime();
  for (const [bytes, kept] of [[100, 20], [4 * SLOT_BYTES, 5]]) {
    const all = waitingRequests(20),
      shop = new Site(all),
      blog = new Site(all, "blog"),
      visitor = new Site(all);
    shop.ask(50, { bytes });
    await time.tick(0);
    assert.equal(shop.failed, 50 - kept);
    blog.ask(3);
    visitor.ask(2, { client: "192.0.2.2" });
    shop.ask(50, { bytes });
    shop.reason = blog.reason = visitor.reason = undefined;
    await time.tick(3 * RETRY_MS);
    assert.deepEqual(
      [blog.answered, visitor.answered, all.slots.size, all.counters.waitingRequests],
      [3, 2, 0, 0],
    );
  }
});
