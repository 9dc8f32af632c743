import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { HttpRouteSchema, VmSpawnRequestSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_ORIGIN_PATTERNS, MAX_ROUTE_HEADER_BYTES, MAX_ROUTE_HEADERS } from "./limits.ts";
import { redactRequest } from "./redaction.ts";
import { parseRoute } from "./routing.ts";

type Route = MessageInitShape<typeof HttpRouteSchema>;

Deno.test("a route cannot change framing, hops or the client's address", () => {
  const names =
    "Content-Length content_length Transfer-Encoding Connection Upgrade TE Trailer Expect Host Keep-Alive " +
    "Hypercore-Hop Forwarded X-Forwarded-For X_Forwarded_For X-Forwarded_For X-Real-IP a:b :path";
  for (const name of [...names.split(" "), "", "a b"]) {
    for (const key of ["requestHeaders", "responseHeaders"]) {
      assert.throws(() => parseRoute(create(HttpRouteSchema, { [key]: [{ name }] })), /cannot change/, name);
    }
  }
});

Deno.test("what a route writes into messages is bounded, and has no line break", () => {
  const text = "a\r\nb";
  const cases: [Route, RegExp][] = [
    [{ requestHeaders: [{ name: "a", value: text }] }, /printable/],
    [{ responseHeaders: [{ name: "a", value: "\u010a" }] }, /printable/],
    [{ cors: { origins: [text] } }, /printable/],
    [{ cors: { exposedHeaders: text } }, /printable/],
    [{ stickyCookie: { attributes: text } }, /printable/],
    [{ stickyCookie: { name: "a=b" } }, /not the name of a cookie/],
    [{ requestHeaders: [{ name: "a", value: "x".repeat(MAX_ROUTE_HEADER_BYTES) }] }, /more than/],
    [{ requestHeaders: Array(MAX_ROUTE_HEADERS + 1).fill({ name: "a" }) }, /more than/],
    [{ cors: { originPatterns: Array(MAX_ORIGIN_PATTERNS + 1).fill("a") } }, /more than/],
  ];
  for (const [route, reason] of cases) {
    assert.throws(() => parseRoute(create(HttpRouteSchema, route)), reason);
  }
});

Deno.test("the values of a route's headers are redacted", () => {
  const headers = [{ name: "a", value: "sesame" }];
  const routing = { routes: [{ requestHeaders: headers, responseHeaders: headers }] };
  assert.doesNotMatch(
    JSON.stringify(redactRequest(create(VmSpawnRequestSchema, { routing })).routing),
    /sesame/,
  );
});
