import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import type { Outage, Route } from "../../../proxy/types.ts";
import { Bypasses, type BypassOptions } from "./bypass.ts";

const OUTAGE: Outage = { id: "a1", aliases: ["web"], hostPort: 80, reason: "is lost", isLost: true };
const USUAL = {
  life: "left" as "left" | "failed",
  tags: { "hc.entry": "{}" } as Record<string, string>,
  status: "running",
  sleepAfterMs: 0,
  address: "10.50.1.2",
  routes: [] as Route[],
  http: { ports: { 80: 3000 } } as object,
};

function bypassesWith(changes: Partial<typeof USUAL>): Bypasses {
  const { life, tags, status, sleepAfterMs, address, http } = { ...USUAL, ...changes };
  const sourceRequest = { routing: undefined, ...http, http2Ports: [], sleepAfterMs };
  const instances = [{ nodeId: "n2", workload: { status, health: "", address, sourceRequest } }];
  return new Bypasses(
    fake<BypassOptions>({
      core: {
        nodes: () => [{ id: "n2", life, header: { tags } }],
        find: () => ({ kind: "found", instances }),
      },
      isAddressOf: (_node, address) => address.startsWith("10.50.1."),
    }),
  );
}

function upstreamsWith(changes: Partial<typeof USUAL>) {
  const groups = { a1: { routes: [], outages: [OUTAGE] }, others: { routes: changes.routes ?? [] } };
  const { routes, outages } = bypassesWith(changes).add(new Map(Object.entries(groups))).get("a1")!;
  assert.equal(routes.length + outages!.length, 1);
  return routes.map(({ upstream }) => upstream);
}

Deno.test("requests go straight to the running container of a stopped agent", () => {
  assert.deepEqual(upstreamsWith({}), [{ kind: "tcp", hostname: "10.50.1.2", port: 3000 }]);
});

Deno.test("so do those for a service with routes", () => {
  assert.deepEqual(upstreamsWith({ http: { ports: {}, routing: { port: 3000 } } }), upstreamsWith({}));
});

Deno.test("other outages stay, and a bypass takes no name and no foreign address", () => {
  const namesake: Route = {
    id: "b2",
    aliases: ["web"],
    hostPort: 80,
    upstream: { kind: "tcp", hostname: "", port: 1 },
  };
  const cases: Partial<typeof USUAL>[] = [
    { life: "failed" },
    { tags: {} },
    { status: "stopped" },
    { sleepAfterMs: 1_000 },
    { address: "127.0.0.1" },
    { routes: [namesake] },
  ];
  for (const changes of cases) assert.deepEqual(upstreamsWith(changes), [], JSON.stringify(changes));
});

Deno.test("a bypass ends when another workload takes its name, and returns when that is gone", () => {
  const bypasses = bypassesWith({});
  bypasses.add(new Map([["a1", { routes: [], outages: [OUTAGE] }]]));
  const namesake = { ...OUTAGE, id: "b2", isLost: false };
  const bypassed = [[namesake], []].map((outages) =>
    bypasses.add(new Map([["b2", { routes: [], outages }]])).get("a1")!.routes.length
  );
  assert.deepEqual(bypassed, [0, 1]);
});
