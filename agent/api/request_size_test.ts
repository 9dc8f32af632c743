import assert from "node:assert/strict";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { seededRandom } from "../../gossip/random.ts";
import { DeployRequestSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { MAX_SERVICES } from "../apps/core/limits.ts";
import { MAX_ENV_ENTRIES } from "../spec/container_options.ts";
import { MAX_REQUEST_OBJECTS, MAX_REQUEST_VALUES } from "./call_limits.ts";
import { countBinary, countJson } from "./request_size.ts";

const EXHAUSTED = { code: Code.ResourceExhausted };
const utf8 = new TextEncoder();

function deployment(services: object[]): Uint8Array {
  return toBinary(DeployRequestSchema, create(DeployRequestSchema, { application: { services } }));
}

Deno.test("rule 8: the objects and values of a binary request are limited", () => {
  const count = (services: object[]) => countBinary(DeployRequestSchema, deployment(services));
  count(Array(MAX_REQUEST_OBJECTS - 1).fill({}));
  assert.throws(() => count(Array(MAX_REQUEST_OBJECTS).fill({})), EXHAUSTED);
  count(Array(MAX_SERVICES).fill({ template: { env: Array(MAX_ENV_ENTRIES).fill("A=1") } }));
  assert.throws(() => count([{ template: { env: Array(MAX_REQUEST_VALUES).fill("") } }]), EXHAUSTED);
  assert.throws(() => count([{ template: { ownPorts: Array(MAX_REQUEST_VALUES).fill(1) } }]), EXHAUSTED);
  const unknown = new Uint8Array(3 * MAX_REQUEST_VALUES + 3).map((_, at) => [0xf8, 0x7f, 0][at % 3]);
  assert.throws(() => countBinary(DeployRequestSchema, unknown), EXHAUSTED);
});

Deno.test("rule 8: the objects and values of JSON are limited, but not its texts", () => {
  const count = (value: unknown) => countJson(utf8.encode(JSON.stringify(value)));
  count(Array(MAX_REQUEST_OBJECTS).fill({}));
  assert.throws(() => count(Array(MAX_REQUEST_OBJECTS + 1).fill({})), EXHAUSTED);
  assert.throws(() => count(["\\", ...Array(MAX_REQUEST_VALUES).fill(0)]), EXHAUSTED);
  count({ text: '"{[,'.repeat(MAX_REQUEST_VALUES) });
});

Deno.test("a damaged request that passes the count is one that the decoder reads too", () => {
  const template = {
    ports: { 80: 80 },
    ownPorts: [80, 443],
    labels: { a: "b" },
    mounts: [{ readOnly: true }],
  };
  const intact = deployment([{ name: "web", replicas: 2, template }, { dependsOn: [{ service: "web" }] }]);
  const random = seededRandom(1);
  let [passed, rejected] = [0, 0];
  for (let round = 0; round < 2_000; round++) {
    const data = intact.with(random.int(intact.length), random.int(128));
    try {
      countBinary(DeployRequestSchema, data);
    } catch (error) {
      assert.equal(ConnectError.from(error).code, Code.InvalidArgument);
      rejected++;
      continue;
    }
    try {
      fromBinary(DeployRequestSchema, data);
      passed++;
    } catch (error) {
      assert.match(String(error), /utf-?8|encoded data/i, data.toHex());
    }
  }
  assert.ok(passed > 100 && rejected > 100);
});
