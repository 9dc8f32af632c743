import assert from "node:assert/strict";
import { restsAfter } from "./log_position.ts";

const OWNER = { id: "a", name: "web", applicationId: "" };
const RUNNING = { ...OWNER, createdMs: 50 };
const FIRST = { ...OWNER, createdMs: 10, removedMs: 20 };
const SECOND = { ...OWNER, createdMs: 30, removedMs: 40 };

Deno.test("an offset counts only in the log that it is from, and later logs are read from their start", () => {
  const rests = (position: string, logs = [RUNNING, SECOND, FIRST], removedMs?: number) =>
    restsAfter(position, { logs, removedMs }).map((rest) => `${rest.removedMs ?? "running"}:${rest.after}`);
  assert.deepEqual(rests("7@50"), ["running:7"]);
  assert.deepEqual(rests("7"), ["running:7"]);
  assert.deepEqual(rests("7@35"), ["40:7", "running:0"]);
  assert.deepEqual(rests("7@15"), ["20:7", "40:0", "running:0"]);
  assert.deepEqual(rests("7@15", undefined, 20), ["20:7"]);
  assert.deepEqual(rests("7@15", [RUNNING, SECOND]), ["40:0", "running:0"], "its log has been deleted");
  assert.deepEqual(rests("7@15", [RUNNING, { ...FIRST, name: "other" }]), ["running:0"]);
  for (const position of ["-1", "7@", "x"]) assert.throws(() => rests(position), { code: "invalid" });
});
