import assert from "node:assert/strict";
import { once } from "node:events";
import http, { type ServerResponse } from "node:http";
import { Hono } from "hono";
// @ts-types="@types/ws"
import { WebSocket } from "ws";
import { silentLog } from "../../../runtime/lib/log.ts";
import { until } from "../../../tests/support/until.ts";
import { LOCAL } from "../../rpc/principal.ts";
import type { GuardPolicy } from "../guard.ts";
import { OpenCalls } from "../open_calls.ts";
import { ACKNOWLEDGED_BYTES, CALL_PATH, COMPLETE, REFUSED, RESPONSE_LOST } from "./call_protocol.ts";
import { WINDOW_BYTES } from "./call_sockets.ts";
import { MAX_ACTION_BYTES, MAX_ENDED_ACTIONS } from "./kept_actions.ts";
import { listenHttp } from "./server.ts";

const request = { path: "/test.Service/Method", contentType: "application/connect+proto", body: "" };

Deno.test("the dashboard's calls over WebSockets", async (t) => {
  const sessions = new Set(["alice", "bob"]);
  const openCalls = new OpenCalls();
  const guard: GuardPolicy = {
    principalOf: (name) => ({ ...LOCAL, name }),
    tokenOfSession: ({ sessionKey }) => sessions.has(sessionKey!) ? sessionKey! : undefined,
    openCalls,
    hosts: new Set(),
  };
  const responses: ServerResponse[] = [];
  await using listener = await listenHttp(new Hono().get("/", (c) => c.text("plain")) as never, {
    address: { host: "127.0.0.1", port: 0 },
    log: silentLog,
    calls: { guard, handler: (_request, response) => void responses.push(response as ServerResponse) },
  });
  const { port } = listener.address;
  const url = `ws://127.0.0.1:${port}${CALL_PATH}`;
  const connect = async (opening: object) => {
    const socket = new WebSocket(url);
    const client = { socket, body: "", closed: once(socket, "close").then(([code]) => code) };
    socket.on("message", (data, isBinary) => client.body += isBinary ? String(data) : "");
    await once(socket, "open");
    socket.send(JSON.stringify({ sessionKey: "alice", ...opening }));
    return client;
  };
  const start = async (id?: string) => {
    const client = await connect({ request, action: id && { id, received: 0 } });
    await until("the call has begun", () => responses.length > 0);
    return { client, response: responses.pop()! };
  };
  const resume = (id: string, sessionKey = "alice") => connect({ sessionKey, action: { id, received: 0 } });

  await t.step("a call ends with its socket", async () => {
    const { client, response } = await start();
    client.socket.close();
    await until("the call is cancelled", () => response.destroyed);
    await client.closed;
  });

  await t.step("a response waits for acknowledgements", async () => {
    const { client, response } = await start();
    response.write("x".repeat(WINDOW_BYTES));
    await until("the window is full", () => client.body.length === WINDOW_BYTES);
    response.end("y".repeat(ACKNOWLEDGED_BYTES));
    client.socket.ping();
    await once(client.socket, "pong");
    assert.equal(client.body.length, WINDOW_BYTES);
    client.socket.send("");
    assert.equal(await client.closed, COMPLETE);
  });

  await t.step("an action outlives its socket, and only its token can read it", async () => {
    const { client, response } = await start("one");
    client.socket.close();
    await client.closed;
    response.end("done");
    const again = await resume("one");
    assert.deepEqual([await again.closed, again.body], [COMPLETE, "done"]);
    assert.equal(await (await resume("one", "bob")).closed, RESPONSE_LOST);
    assert.equal(await (await resume("one", "nobody")).closed, REFUSED);
  });

  await t.step("a logout closes the socket of an action, but does not cancel it", async () => {
    const { client, response } = await start("two");
    sessions.delete("alice");
    openCalls.check();
    await client.closed;
    sessions.add("alice");
    response.end("done");
    assert.equal(await (await resume("two")).closed, COMPLETE);
  });

  await t.step("a response that is too large or breaks off is lost", async () => {
    const large = await start("large");
    large.response.end("x".repeat(MAX_ACTION_BYTES + 1));
    assert.equal(await large.client.closed, RESPONSE_LOST);
    const broken = await start("broken");
    broken.response.destroy();
    assert.equal(await broken.client.closed, RESPONSE_LOST);
  });

  await t.step("new actions replace the oldest ended ones", async () => {
    for (let count = 0; count < MAX_ENDED_ACTIONS; count++) {
      const { client, response } = await start(`new-${count}`);
      response.end();
      await client.closed;
    }
    assert.equal(await (await resume("one")).closed, RESPONSE_LOST);
    assert.equal(await (await resume("new-0")).closed, COMPLETE);
  });

  await t.step("a malformed opening and a foreign page are refused", async () => {
    assert.equal(await (await connect({ request: { ...request, path: "/spawn" } })).closed, REFUSED);
    const [error] = await once(new WebSocket(url, { origin: "http://127.0.0.1:1" }), "error");
    assert.match(error.message, /Unexpected server response/);
  });

  await t.step("a request that offers another protocol gets an ordinary response", async () => {
    const headers = { connection: "upgrade", upgrade: "h2c" };
    const [response] = await once(http.get({ host: "127.0.0.1", port, headers, agent: false }), "response");
    assert.equal((await Array.fromAsync(response)).join(""), "plain");
  });
});
