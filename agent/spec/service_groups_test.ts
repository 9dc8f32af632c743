import assert from "node:assert/strict";
import { groupsOf, groupWith } from "./service_groups.ts";

const VOLUMES: Record<string, string[]> = {
  db: ["db"],
  web: [],
  app: ["files"],
  cache: ["cache"],
  backup: ["files", "db"],
};
const volumesOf = (service: string) => VOLUMES[service];

Deno.test("services that share volumes through a third one are one group", () => {
  assert.deepEqual(groupsOf(Object.keys(VOLUMES), volumesOf), [
    { members: ["db", "app", "backup"], volumes: ["db", "files"] },
    { members: ["cache"], volumes: ["cache"] },
  ]);
});

Deno.test("a group has the volumes that were asked for, also without a member", () => {
  assert.deepEqual(groupWith(["logs", "cache"], Object.keys(VOLUMES), volumesOf), {
    members: ["cache"],
    volumes: ["cache", "logs"],
  });
});
