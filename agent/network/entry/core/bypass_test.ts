import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import type { Outage, Route } from "../../../proxy/types.ts";
import { type BypassOptions, withBypasses } from "./bypass.ts";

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

function upstreamsWith(changes: Partial<typeof USUAL>) {
  const { life, tags, status, sleepAfterMs, address, routes, http } = { ...USUAL, ...changes };
  const sourceRequest = { routing: undefined, ...http, http2Ports: [], sleepAfterMs };
  const instances = [{ nodeId: "n2", workload: { status, health: "", address, sourceRequest } }];
  const set = withBypasses(
    { routes, outages: [OUTAGE] },
    fake<BypassOptions>({
      core: {
        nodes: () => [{ id: "n2", life, header: { tags } }],
        find: () => ({ kind: "found", instances }),
      },
      isAddressOf: (_node, address) => address.startsWith("10.50.1."),
    }),
  );
  assert.equal(set.routes.length + set.outages!.length, routes.length + 1);
  return set.routes.slice(routes.length).map(({ upstream }) => upstream);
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
