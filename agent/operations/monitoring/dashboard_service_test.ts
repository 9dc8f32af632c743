import assert from "node:assert/strict";
import { createContextValues, type HandlerContext } from "@connectrpc/connect";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import { fake } from "../../../tests/support/fake.ts";
import { FakeTime } from "../../../tests/support/fake_time.ts";
import { type ScopeView, tokenScope } from "../../api/scope.ts";
import { CLIENT, type Principal } from "../../rpc/principal.ts";
import { type DashboardOptions, dashboardService } from "./dashboard_service.ts";

const NONE = { cpus: [0], memoryMib: [0], requests: [0], errors: [0], p95Ms: [0] };

Deno.test("a token's scope omits histories of other ids, but keeps those of its workloads", async () => {
  const names: Record<string, string> = { a1: "web", b2: "db" };
  const view = fake<ScopeView>({
    isSchedule: () => false,
    isPool: () => false,
    find(id: string) {
      if (names[id] === undefined) {
        throw new RuntimeError("not-found", `Cannot find workload "${id}"`, { isWhole: true });
      }
      return { workload: { id, sourceRequest: { name: names[id] } } };
    },
  });
  const metrics = { readHistory: (ids: string[]) => Promise.resolve(ids.map((id) => ({ id, ...NONE }))) };
  const service = dashboardService(fake<DashboardOptions>({ metrics }));
  const read = async (principal: Principal) => {
    const values = createContextValues().set(CLIENT, {
      principal,
      host: "",
      scope: tokenScope(principal, view),
    });
    const context = { values, signal: new AbortController().signal } as HandlerContext;
    const { series } = await service.readHistory({ ids: ["n1", "a1", "b2", "c3"] } as never, context);
    return series!.map(({ id }) => id);
  };
  assert.deepEqual(await read({ name: "all", role: "read" }), ["n1", "a1", "b2", "c3"]);
  assert.deepEqual(await read({ name: "ci", role: "read", scope: "web,web-*" }), ["a1"]);
});

Deno.test("a dashboard hears from its node also while nothing changes", async () => {
  using time = new FakeTime();
  const none = () => ({ metrics: [], links: [] });
  const service = dashboardService(fake<DashboardOptions>({
    core: { nodes: () => [], list: () => [] },
    events: { after: () => ({ events: [], count: 0 }) },
    metrics: { start() {}, stop() {}, latest: none, take: none },
  }));
  const stop = new AbortController();
  const values = createContextValues().set(CLIENT, { principal: { name: "all", role: "read" }, host: "" });
  const updates = service.watch({} as never, { values, signal: stop.signal } as HandlerContext)
    [Symbol.asyncIterator]();
  const first = (await updates.next()).value, second = updates.next();
  await time.tick(5_000);
  assert.ok((await second).value.nowMs > first.nowMs);
  stop.abort();
});
