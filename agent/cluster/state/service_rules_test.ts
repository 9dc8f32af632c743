import assert from "node:assert/strict";
import { openRule } from "../../proxy/rules/path_rule.ts";
import { planServices, Serving } from "./core/service_plan.ts";
import { withRules } from "./service_rules.ts";

const FIRST = [{ ...openRule("a.test"), allow: ["::1"] }],
  SECOND = [{ ...openRule("b.test"), allow: ["::2"] }];
const OF_REPLICAS = new Map([["first", FIRST], ["first-too", FIRST], ["second", SECOND]]);

/** Returns the service of replicas with these ids, each of a later revision than the one before. Only `open` has no rules. */
function serviceOf(ids: string[], serving?: typeof FIRST) {
  const replicas = ids.map((id, index) => ({
    ...{
      id,
      application: "shop",
      service: "web",
      revision: `${index + 1}-a`,
      slot: index + 1,
      createdAtMs: 0,
    },
    ...{ isSticky: false, isRunning: true, isHealthy: true, hostPorts: [80], ownPorts: [] },
    ...(id === "open" ? { domains: ["open.test"] } : { domains: [], hasRules: true }),
  }));
  const [planned] = planServices(replicas, new Serving()).services;
  const service = withRules(planned, {
    ofReplicas: OF_REPLICAS,
    ofServices: new Map(serving && [["web", serving]]),
  });
  return [service.rules, service.domains, service.replicas.map(({ id }) => id)];
}

Deno.test("no replica gets a request that has not passed its own rules", () => {
  assert.deepEqual(serviceOf(["open"]), [undefined, ["open.test"], ["open"]]);
  assert.deepEqual(serviceOf(["open", "first"]), [FIRST, ["a.test"], ["open", "first"]]);
  assert.deepEqual(serviceOf(["first", "open"], FIRST), [FIRST, ["a.test"], ["first", "open"]]);
  assert.deepEqual(serviceOf(["first", "first-too"]), [FIRST, ["a.test"], ["first", "first-too"]]);
  assert.deepEqual(serviceOf(["first", "second"], FIRST), [SECOND, ["b.test"], ["second"]]);
  assert.deepEqual(serviceOf(["first", "unknown"], FIRST), [FIRST, ["a.test"], ["first"]]);
  assert.deepEqual(serviceOf(["unknown"]), [[], [], []]);
});

Deno.test("a replica that is left from before a protection serves only behind it", () => {
  assert.deepEqual(serviceOf(["open"], FIRST), [FIRST, ["a.test"], ["open"]]);
});
