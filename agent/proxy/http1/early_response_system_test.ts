import assert from "node:assert/strict";
import { APP, SHORT, withSession } from "../testing/http2.ts";
import { proxyTo, RawConnection, TestUpstream } from "../testing/support.ts";
import { until } from "../../../tests/support/until.ts";

/** Longer than the stalls of a busy machine, each of which is a pause in the upload. */
const LINGER_MS = 2_000;

/**
 * Runs `upload` with the port of a proxy, whose workload responds before it reads the request body. `upload` receives a function
 * that sends the body in pieces by means of `send`, for longer than the linger timeout, and checks that the workload gets them.
 */
async function respondEarly(
  upload: (port: number, sendPieces: (send: () => unknown) => Promise<void>) => Promise<void>,
): Promise<void> {
  let received = 0;
  await using upstream = new TestUpstream(async (connection) => {
    await connection.until(/\r\n\r\n/);
    await connection.send("HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok");
    do received = connection.text.length; while (await connection.readOnce());
  });
  await using proxied = await proxyTo(upstream, { limits: { ...SHORT, lingerTimeoutMs: LINGER_MS } });
  await upload(proxied.port, async (send) => {
    const endMs = performance.now() + 3 * LINGER_MS;
    for (let sent = 1; performance.now() < endMs; sent++) {
      await send();
      await until("the workload receives the piece", () => received === sent);
    }
  });
}

Deno.test("a workload can read an HTTP/1.1 upload after its response", async () => {
  await respondEarly(async (port, sendPieces) => {
    using client = await RawConnection.open(port);
    await client.send("PUT / HTTP/1.1\r\nHost: app\r\nContent-Length: 100000\r\n\r\n");
    await client.until(/ok$/);
    await sendPieces(() => client.send("x"));
  });
});

Deno.test("a workload can read an HTTP/2 upload after its response", async () => {
  await respondEarly(async (port, sendPieces) => {
    await withSession(port, async (session) => {
      const stream = session.request({ ...APP, ":method": "PUT", "content-length": "100000" });
      stream.on("error", () => {});
      const response = Promise.withResolvers<string>();
      stream.on("data", (data) => response.resolve(String(data)));
      assert.equal(await response.promise, "ok");
      await sendPieces(() => stream.write("x"));
      stream.close();
    });
  });
});
