import assert from "node:assert/strict";
import { HttpError } from "../http_error.ts";
import { hopLine, parseHopField } from "./protocol.ts";

Deno.test("a hop field carries id, host port, client address and scheme", () => {
  for (const clientAddress of ["203.0.113.7", "::1", "fe80::1%eth0"]) {
    const origin = { id: "0a1b", hostPort: 443, port: 443, clientAddress, scheme: "https" as const };
    const line = hopLine(origin);
    assert.equal(line, `Hypercore-Hop: 0a1b 443 ${clientAddress} https\r\n`);
    assert.deepEqual(parseHopField(line.slice("Hypercore-Hop: ".length, -2)), origin);
    const tunnel = { ...origin, isTunnel: true };
    assert.deepEqual(parseHopField(hopLine(tunnel).slice("Hypercore-Hop: ".length, -2)), tunnel);
  }
});

Deno.test("host and port of a trusted proxy have separate header lines", () => {
  const origin = { id: "a", hostPort: 8080, clientAddress: "::1", scheme: "https" as const, port: 443 };
  assert.equal(
    hopLine({ ...origin, host: "shop.example.org" }),
    "Hypercore-Hop: a 8080 ::1 https\r\nX-Forwarded-Host: shop.example.org\r\nX-Forwarded-Port: 443\r\n",
  );
});

for (
  const bad of [
    "",
    "app",
    "app 443 1.2.3.4",
    "app 443 1.2.3.4 ftp",
    "app 443 1.2.3.4 http x",
    "app 0 1.2.3.4 http",
    "app 65536 1.2.3.4 http",
    "app 4e3 1.2.3.4 http",
    "app 443 localhost http",
    'app 443 1.2.3.4",x http',
    " 443 1.2.3.4 http",
    "app  443 1.2.3.4 http",
    `${"a".repeat(256)} 443 1.2.3.4 http`,
  ]
) {
  Deno.test(`a hop field is refused: ${JSON.stringify(bad.slice(0, 30))}`, () => {
    assert.throws(() => parseHopField(bad), (error) => error instanceof HttpError && error.status === 400);
  });
}
