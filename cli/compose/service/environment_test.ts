import assert from "node:assert/strict";
import { readFiles } from "../testing.ts";

Deno.test("a variable's name may have spaces, unless it is a mistyped assignment", async () => {
  const environment = ["Log__My Category=debug", "A = 1", "B: 2", "C: 3=4", "export D=5"];
  const { application, noteTexts } = await readFiles({
    "compose.yaml": JSON.stringify({ services: { web: { image: "x", environment } } }),
  });
  assert.deepEqual(application.services[0].template.env, ["Log__My Category=debug"]);
  assert.match(noteTexts.join("\n"), /the variable is left out/);
});
