import assert from "node:assert/strict";
import { request } from "../workloads/testing.ts";
import { parseSpawn } from "../spec/mod.ts";
import { canonicalJson } from "../../runtime/lib/json.ts";
import { hashOf, MAX_LINE_BYTES } from "./entry.ts";
import { MAX_LIST_LENGTH, specObject } from "./spec_object.ts";

const parse = (fields: Parameters<typeof request>[0]) =>
  specObject(parseSpawn(request(fields), { reservedPorts: new Set(), nodeName: "n1" }));

Deno.test("the request in proofs omits arguments and values of the environment", () => {
  const spec = parse({
    env: ["B=secret", "A=hidden"],
    args: ["--password=secret"],
    labels: { team: "x" },
    name: "web",
  });
  const text = canonicalJson(spec);
  assert(!/secret|hidden/.test(text));
  assert.deepEqual([spec.env_keys, spec.ports, spec.args, spec.labels], [["A", "B"], ["8080:80"], 1, {
    team: "x",
  }]);
  assert.notEqual(
    hashOf(spec),
    hashOf(parse({ env: ["B=secret"], args: ["run"], labels: { team: "x" }, name: "web" })),
  );
});

Deno.test("long lists in a proof's request are hashed", () => {
  const keys = (length: number) => parse({ env: env(length) }).env_keys;
  const env = (length: number) => Array.from({ length }, (_, i) => `${String(i).padStart(125, "0")}=1`);
  const fitting = MAX_LIST_LENGTH / 128 - 1;
  assert.deepEqual(keys(fitting), env(fitting).map((entry) => entry.slice(0, -2)));
  assert.deepEqual(keys(fitting + 1), {
    sha256: hashOf(env(fitting + 1).map((entry) => entry.slice(0, -2))),
  });
  const spec = parse({ env: env(1_000) });
  assert(canonicalJson(spec).length < MAX_LINE_BYTES / 2);
});
