import { cutPower, plainPlan } from "./power_cut.ts";

for (const path of ["short", "fast"] as const) {
  Deno.test(`each copy has all confirmed records after a power cut on the ${path} path`, async () => {
    await cutPower(plainPlan(path, 1));
  });
}
