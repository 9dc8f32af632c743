import assert from "node:assert/strict";
import { adviceIn } from "./advice.ts";

Deno.test("advice is read from the error, in its order, and repeating comes last", () => {
  const output = `note: "hypercore backup" makes a backup
hypercore: Cannot deploy: repeat "down --to-docker", add --mount-data web:/data=keep, or run "hypercore down" as root on n2\n`;
  assert.deepEqual(adviceIn(output, "hypercore up"), [
    { kind: "flag", flag: "--mount-data web:/data=keep" },
    { kind: "command", line: "hypercore down", node: "n2" },
    { kind: "repeat" },
  ]);
});

Deno.test("advice that gives up data, has a placeholder or changes nothing is left out", () => {
  const output = `hypercore: Add --yes or --mount-data web:/data=switch, or run "hypercore node lost n1", ` +
    `"hypercore remove --purge shop", "hypercore cp FILE web:/data" or "hypercore apps shop"\n`;
  assert.deepEqual(adviceIn(output, "hypercore up --yes"), []);
});

Deno.test("the import of each volume is advice of its own", () => {
  const imports = ["data", "mail"].map((name) =>
    `tar -C /${name} -c . | hypercore volume import shop_${name}`
  );
  const advice = adviceIn(`hypercore: "${imports.join("; ")}" migrates that data\n`, "hypercore up");
  assert.deepEqual(advice, imports.map((line) => ({ kind: "command", line, node: undefined })));
});
