import assert from "node:assert/strict";
import { readFiles } from "../testing.ts";

Deno.test("all pull policies of the Compose specification are read", async () => {
  const read = async (policy: string) => {
    const { application } = await readFiles({
      "compose.yaml": `services: {web: {image: x, pull_policy: ${policy}}}`,
    });
    const [{ pullPolicy, pullRefreshSeconds }] = application.services;
    return pullPolicy === "refresh" ? pullRefreshSeconds : pullPolicy;
  };
  const expected = {
    always: "always",
    never: "never",
    missing: "",
    if_not_present: "",
    build: "",
    daily: 86_400,
    weekly: 604_800,
    every_1w2m: 604_920,
    "refresh, pull_refresh_after: 2h": 7_200,
  };
  for (const [policy, value] of Object.entries(expected)) assert.equal(await read(policy), value);
  await assert.rejects(read("often"), /"often" is not one of always/);
  await assert.rejects(read("every_day"), /"day" is not a time/);
});
