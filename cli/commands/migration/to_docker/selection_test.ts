import assert from "node:assert/strict";
import { chooseProfiles, usedVolumes } from "./selection.ts";

Deno.test("Docker gets the profiles of the deployed services, and starts no other service", () => {
  const services = { web: {}, cron: { profiles: ["all", "jobs"] }, debug: { profiles: ["all"] } };
  const choose = (started: string[], given: string[] = []) =>
    chooseProfiles({ services }, { started, given });
  assert.deepEqual(choose(["web"]), { profiles: [], namesServices: false });
  assert.deepEqual(choose(["web", "cron"]), { profiles: ["jobs"], namesServices: false });
  assert.deepEqual(choose(["web", "debug"]), { profiles: [], namesServices: true });
  assert.deepEqual(choose(["web", "cron", "debug"], ["*"]), { profiles: ["*"], namesServices: false });
});

Deno.test("a volume is in use if another project writes to it while its owner is down", () => {
  const owner = [
    { name: "blog_rows", state: "unused" as const },
    { name: "blog_archive", state: "unused" as const },
  ];
  const writer = [{ name: "blog_rows", state: "used" as const }];
  assert.deepEqual(usedVolumes([owner, writer]), new Set(["blog_rows"]));
});
