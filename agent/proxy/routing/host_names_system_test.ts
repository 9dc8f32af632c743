import assert from "node:assert/strict";
import { answerOf, SHORT, withSession } from "../testing/http2.ts";
import { appRoute, echo, exchangeRaw, proxyTo, TestUpstream } from "../testing/support.ts";

Deno.test("host names outside the base domain get 421 unless they are a workload's domain", async () => {
  await using upstream = new TestUpstream(echo);
  await using proxied = await proxyTo(undefined, { limits: SHORT, baseDomain: "example.com" });
  const { port, proxy } = proxied;
  await proxy.apply([{ ...appRoute(port, upstream.port), domains: ["shop.example.org"] }]);
  const expected: [host: string, status: number][] = [
    ["app.example.com", 200],
    ["WEB.Example.Com.", 200],
    [`app:${port}`, 200],
    ["shop.example.org", 200],
    ["wbe.example.com", 404],
    ["app.example.org", 421],
    ["www.shop.example.org", 421],
    [`127.0.0.1:${port}`, 421],
    [`[::1]:${port}`, 421],
  ];
  for (const [host, status] of expected) {
    const answer = await exchangeRaw(port, `GET / HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`);
    assert.match(answer, new RegExp(`^HTTP/1\\.1 ${status} `), host);
  }
  await withSession(port, async (session) => {
    for (const [host, status] of expected) {
      const stream = session.request({ ":path": "/", ":authority": host });
      stream.end();
      assert.equal((await answerOf(stream)).headers[":status"], status, host);
    }
  });
});
