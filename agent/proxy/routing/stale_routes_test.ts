import assert from "node:assert/strict";
import type { Route, StaleRoute } from "../types.ts";
import { StaleRoutes, type StaleRoutesOptions } from "./stale_routes.ts";

const request = { client: "192.0.2.1", signal: new AbortController().signal };

function route(hostname: string): Route {
  return { id: "app", aliases: [], hostPort: 80, upstream: { kind: "tcp", hostname, port: 1 } };
}

function open(options: Partial<StaleRoutesOptions> = {}) {
  const reports: StaleRoute[] = [];
  const clock = { nowMs: 0 };
  const stale = new StaleRoutes({
    waitMs: 60_000,
    maxWaits: 2,
    now: () => clock.nowMs,
    report: (one) => reports.push(one),
    ...options,
  });
  return { stale, reports, clock };
}

Deno.test("waiting for a stale route ends once it has changed or was removed", async () => {
  const { stale } = open();
  let current: Route | undefined = route("a");
  const waiting = stale.wait(route("a"), () => current, request);
  current = route("a"); // the same route in another table
  stale.changed();
  current = route("b");
  stale.changed();
  assert.equal(await waiting, current);
  assert.equal(await stale.wait(route("a"), () => current, request), current);
  const gone = stale.wait(route("b"), () => current, request);
  current = undefined;
  stale.changed();
  assert.equal(await gone, undefined);
});

Deno.test("waiting for a route ends with its timeout or signal", async () => {
  const { stale } = open({ waitMs: 1 });
  assert.equal(await stale.wait(route("a"), () => route("a"), request), undefined);
  const { stale: patient } = open();
  const client = new AbortController();
  const waiting = patient.wait(route("a"), () => route("a"), { ...request, signal: client.signal });
  client.abort(new Error("gone"));
  await assert.rejects(waiting, /gone/);
});

Deno.test("rule 8: the number of requests that wait for a route is limited", async () => {
  const { stale } = open({ maxWaits: 2 });
  let current = route("a");
  const wait = () => stale.wait(route("a"), () => current, request);
  const waiting = [wait(), wait()];
  assert.equal(await wait(), undefined);
  current = route("b");
  stale.changed();
  assert.deepEqual(await Promise.all(waiting), [current, current]);
});

Deno.test("a client that fills the waits for a route keeps nobody out", async () => {
  const { stale } = open({ maxWaits: 2 });
  let current = route("a");
  const clients = [request.client, request.client, "192.0.2.2"];
  const waiting = clients.map((client) => stale.wait(route("a"), () => current, { ...request, client }));
  current = route("b");
  stale.changed();
  assert.deepEqual(await Promise.all(waiting), [current, undefined, current]);
});

Deno.test("stale routes are reported at most once per second", () => {
  const { stale, reports, clock } = open();
  const one: StaleRoute = { id: "app", hostPort: 80, node: "a", reason: "not-here", detail: "" };
  stale.report(one);
  stale.report(one);
  stale.report({ ...one, node: "b" });
  assert.equal(reports.length, 2);
  clock.nowMs = 1_000;
  stale.report(one);
  assert.equal(reports.length, 3);
  for (let n = 0; n < 5_000; n++) stale.report({ ...one, node: `${n}` });
  assert.equal(reports.length, 5_003);
});
