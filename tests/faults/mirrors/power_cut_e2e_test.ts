import { cutPower, plainPlan } from "./power_cut.ts";
import { cutPrimary } from "./survivors.ts";

for (const path of ["two-trip", "one-trip"] as const) {
  Deno.test(`each copy has all confirmed records after a power cut on the ${path} path`, async () => {
    await cutPower(plainPlan(path, 1));
  });

  Deno.test(`two survivors compare only their recent writes on the ${path} path`, async () => {
    await cutPrimary(path, path === "two-trip" ? 1 : 2);
  });
}
