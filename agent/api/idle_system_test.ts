import assert from "node:assert/strict";
import { once } from "node:events";
import type { ServerResponse } from "node:http";
import tls from "node:tls";
import http2 from "../../runtime/deno/http2.ts";
import { silentLog } from "../../runtime/lib/log.ts";
import { writeCertificate } from "../proxy/testing/certificate.ts";
import { type ApiListenerOptions, IDLE_TIMEOUT_MS, listenApi } from "./listener.ts";
import { assertSettles } from "../../tests/support/deadline.ts";

type Handler = ApiListenerOptions["handler"];

Deno.test("rule 8: a connection without calls times out, one with an idle call does not", async () => {
  let goOn = () => {};
  const handler: Handler = (request, response) => {
    const answer = response as ServerResponse;
    if (request.url === "/short") return void answer.end("x");
    answer.write("begun");
    goOn = () => answer.end();
  };
  for await (const { origin } of listeners({ handler, idleTimeoutMs: 50, headTimeoutMs: IDLE_TIMEOUT_MS })) {
    const events: string[] = [];
    const { client, call } = await silentCall(origin);
    const left = closed(client);
    client.on("goaway", () => events.push("told to go"));
    call.on("end", () => events.push("answered"));
    await answered(client);
    // The first connection stays open because of its pending call, while two others time out.
    for (const calls of [0, 1]) {
      const other = connect(origin);
      const told = new Promise((resolve) => other.once("goaway", resolve)), over = closed(other);
      if (calls > 0) await answered(other);
      assert.equal(await told, http2.constants.NGHTTP2_NO_ERROR);
      await over;
    }
    assert.deepEqual(events, []);
    goOn();
    await left;
    // The order may differ if both arrive together.
    assert.deepEqual(events.sort(), ["answered", "told to go"]);
  }
});

Deno.test("an idle HTTP/1.1 connection over TLS times out", async () => {
  const handler: Handler = (_request, response) => void (response as ServerResponse).end("x");
  for (const idleTimeoutMs of [undefined, 50]) {
    for (const http2 of [true, false]) {
      for await (const { port, isSecure } of listeners({ handler, http2, idleTimeoutMs })) {
        if (!isSecure) continue;
        const options = { host: "127.0.0.1", port, rejectUnauthorized: false, ALPNProtocols: ["http/1.1"] };
        const socket = tls.connect(options);
        const over = closed(socket);
        socket.write("GET / HTTP/1.1\r\nHost: x\r\n\r\n");
        const [head] = await once(socket, "data");
        if (idleTimeoutMs === undefined) {
          assert.match(String(head), new RegExp(`\r\nKeep-Alive: timeout=${IDLE_TIMEOUT_MS / 1_000}\r\n`));
          socket.destroy();
        }
        await over;
      }
    }
  }
});

Deno.test("a closed connection leaves no timer", {
  sanitizeOps: true,
}, async () => {
  let left = Promise.withResolvers<void>();
  const handler: Handler = (_request, response) => {
    const answer = response as ServerResponse;
    answer.on("close", () => left.resolve());
    answer.write("begun");
  };
  for await (const { origin } of listeners({ handler })) {
    left = Promise.withResolvers();
    const { client } = await silentCall(origin);
    const other = connect(origin);
    await once(other, "remoteSettings");
    other.destroy();
    client.destroy();
    await assertSettles(left.promise, "the response closes");
  }
});

/** Yields a listener without and then one with TLS. */
async function* listeners(
  options: Pick<ApiListenerOptions, "handler" | "http2" | "idleTimeoutMs" | "headTimeoutMs">,
) {
  await using undo = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir();
  undo.defer(() => Deno.remove(dir, { recursive: true }));
  for (const certificate of [undefined, await writeCertificate(dir, "api")]) {
    const address = { host: "127.0.0.1", port: 0 };
    await using listener = await listenApi({ ...options, address, tls: certificate, log: silentLog });
    const { port } = listener.address;
    const isSecure = certificate !== undefined;
    yield { port, isSecure, origin: `${isSecure ? "https" : "http"}://127.0.0.1:${port}` };
  }
}

/**
 * Opens a call without an end. On a busy machine the connection may time out before the call starts, so it is
 * retried.
 */
async function silentCall(origin: string) {
  for (;;) {
    const client = connect(origin);
    const call = client.request({ ":path": "/silent" });
    const left = once(call, "close").then(() => undefined);
    const begun = await Promise.race([once(call, "data"), left]).catch(() => undefined);
    if (begun !== undefined) return { client, call };
  }
}

function connect(origin: string): http2.ClientHttp2Session {
  return http2.connect(origin, { rejectUnauthorized: false }).on("error", () => {}); // its end and its calls report errors
}

/** Resolves when a connection has closed, with or without an error. */
function closed(connection: http2.ClientHttp2Session | tls.TLSSocket): Promise<void> {
  connection.on("error", () => {});
  return new Promise((resolve) => connection.once("close", () => resolve()));
}

/** Makes a short call and waits for its end. */
async function answered(client: http2.ClientHttp2Session): Promise<void> {
  const call = client.request({ ":path": "/short" });
  call.on("error", () => {}); // the connection was closed first
  const closed = once(call, "close");
  call.resume();
  await closed;
}
