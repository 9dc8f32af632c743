import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { openRule } from "../../proxy/rules/path_rule.ts";
import { RouteProtections, type RouteProtectionsOptions } from "./route_protections.ts";
import { protectionsVersion, type StoredService, withStoredRoutes } from "./service_rules.ts";

Deno.test("a node confirms protections only once its rollout has put them in force", async () => {
  const rules = [{ ...openRule("a.test"), allow: ["192.0.2.1"] }];
  const next = [{ id: "shop/web", aliases: [], hostPorts: [80], replicaIds: [], rules }];
  const confirms = async (serving: string, revisions: StoredService[][]) =>
    await new RouteProtections(fake<RouteProtectionsOptions>({
      store: { rulesOf: () => ({ revisions }), rollout: () => ({ value: { serving } }) },
      routes: { group: () => ({ routes: [], services: withStoredRoutes([], { revisions: [next] }) }) },
      manager: { syncRoutes: () => Promise.resolve() },
    })).applied("shop") === protectionsVersion(next);
  assert.equal(await confirms("", [next]), false);
  assert.equal(await confirms("1-a", [[], next]), false);
  assert.equal(await confirms("2-a", [next]), true);
});
