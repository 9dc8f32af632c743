import assert from "node:assert/strict";
import { fake } from "../../../../tests/support/fake.ts";
import { dockerVolume } from "../../apps/docker_engine/testing.ts";
import { describeMove } from "./mod.ts";
import type { MigrationPlan } from "./plan.ts";

/** Returns the prompt for a project without containers, of whose external volumes the cluster has `kept`. */
function promptOf(kept: readonly string[]) {
  return describeMove(fake<MigrationPlan>({
    application: { name: "shop", services: [] },
    project: { name: "shop", containers: [] },
    kept: kept.map((volume) => ({ volume, source: dockerVolume(volume) })),
    copies: [],
    images: [],
    otherVersions: [],
    unmountedFiles: [],
  })).paragraph;
}

Deno.test("a migration asks before the cluster's external volume replaces Docker's", () => {
  assert.equal(promptOf([]).needsConsent, false);
  const { text, needsConsent } = promptOf(["media"]);
  assert(needsConsent);
  assert.match(
    text,
    /^! uses the data that the cluster already has in the external volume media, instead of/m,
  );
});
