import assert from "node:assert/strict";
import { chooseProfiles } from "./selection.ts";

Deno.test("Docker gets the profiles of the deployed services, and starts no other service", () => {
  const services = { web: {}, cron: { profiles: ["all", "jobs"] }, debug: { profiles: ["all"] } };
  const choose = (started: string[], given: string[] = []) =>
    chooseProfiles({ services }, { started, given });
  assert.deepEqual(choose(["web"]), { profiles: [], namesServices: false });
  assert.deepEqual(choose(["web", "cron"]), { profiles: ["jobs"], namesServices: false });
  assert.deepEqual(choose(["web", "debug"]), { profiles: [], namesServices: true });
  assert.deepEqual(choose(["web", "cron", "debug"], ["*"]), { profiles: ["*"], namesServices: false });
});
