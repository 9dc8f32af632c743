/**
 * The client of previews_test.ts: E2B's SDK, pointed at the cluster by `E2B_DOMAIN`. It runs the story that its first
 * argument names, and prints the result. It has a hosts file of its own, to which it adds each sandbox's names.
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { Sandbox, type SandboxOpts } from "e2b";
import { DEFAULT_LIMITS } from "../../../agent/proxy/limits.ts";
import { ENVD_PORT } from "../../../agent/proxy/e2b/hosts.ts";
import { until } from "../../support/until.ts";

const [WEB_PORT, SOCKET_PORT, CLOSED_PORT] = [8080, 8081, 8082];
/** Accepts a WebSocket (RFC 6455 §4.2.2), and sends the text "hi". */
const SOCKET_SERVER = String.raw`#!/bin/sh
while read -r name value && [ -n "$value" ]; do
  case $name in [Ss]ec-[Ww]eb[Ss]ocket-[Kk]ey:) key=$(echo "$value" | tr -d '\r') ;; esac
done
accept=$(printf %s258EAFA5-E914-47DA-95CA-C5AB0DC85B11 "$key" | sha1sum | cut -c-40 | xxd -r -p | base64)
printf 'HTTP/1.1 101 OK\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: %s\r\n\r\n\201\002hi' "$accept"
head -c 1 >/dev/null`;
const SERVERS =
  `mkdir -p /www/cgi-bin; printf '#!/bin/sh\\necho; env' >/www/cgi-bin/env; chmod +x /www/cgi-bin/env /tmp/socket
nc -ll -p ${SOCKET_PORT} -e /tmp/socket >/dev/null 2>&1 &
httpd -p 127.0.0.1:${WEB_PORT} -h /www`;

const [story, given = ""] = Deno.args;

const STORIES: Record<string, () => Promise<string | void>> = {
  /** Returns the id of a sandbox that serves a page. */
  async create() {
    return (await serving()).sandboxId;
  },

  async calls() {
    const sandbox = await connect(given);
    const content = crypto.getRandomValues(new Uint8Array(65_536)).toBase64().repeat(48);
    await sandbox.files.write("/tmp/large", content);
    assert.equal(await sandbox.files.read("/tmp/large"), content);
    assert.equal(await (await fetch(await sandbox.downloadUrl("/tmp/large"))).text(), content);

    // The command ends only after its first output has arrived.
    const printed = Promise.withResolvers<string>();
    const options = { background: true, stdin: true, onStdout: printed.resolve } as const;
    const waiting = await sandbox.commands.run("echo first; read line", options);
    assert.equal(await printed.promise, "first\n");
    await sandbox.commands.sendStdin(waiting.pid, "\n");
    await waiting.wait();
  },

  async silence() {
    const seconds = DEFAULT_LIMITS.idleTimeoutMs / 1000 + 5;
    const { stdout } = await (await connect(given)).commands.run(`sleep ${seconds}; echo late`, {
      timeoutMs: 0,
    });
    assert.equal(stdout, "late\n");
  },

  /** More streams than the proxy lets a client reset must not close the connection of another command. */
  async burst() {
    const sandbox = await connect(given);
    const waiting = await sandbox.commands.run("read line", { background: true, stdin: true, timeoutMs: 0 });
    await Promise.all(Array.from({ length: 8 }, async () => {
      for (let count = 0; count < DEFAULT_LIMITS.maxStreamResets / 4; count++) {
        await sandbox.commands.run("true");
      }
    }));
    await sandbox.commands.sendStdin(waiting.pid, "\n");
    await waiting.wait();
  },

  async previews() {
    const sandbox = await connect(given);
    assert.match(await (await get(sandbox)).text(), /^Hello/);
    const socket = new WebSocket(`wss://${sandbox.getHost(SOCKET_PORT)}`);
    assert.equal((await once(socket, "message"))[0].data, "hi");
    socket.close();
    const closed = await (await fetch(`https://${sandbox.getHost(CLOSED_PORT)}`)).json();
    assert.equal(closed.message, "The sandbox is running but port is not open");
  },

  async private() {
    const sandbox = await serving({ network: { allowPublicTraffic: false } });
    const token = sandbox.trafficAccessToken ?? "";
    assert.equal((await get(sandbox)).status, 403);
    const response = await get(sandbox, { "e2b-traffic-access-token": token, "x-other": "seen" });
    assert.equal(response.status, 200);
    const seen =
      await (await get(sandbox, { "e2b-traffic-access-token": token, "x-other": "seen" }, "/cgi-bin/env"))
        .text();
    assert.match(seen, /HTTP_X_OTHER=seen/);
    assert(!seen.includes(token));
    await sandbox.kill();
    await untilNotFound(sandbox);
  },

  async pause() {
    const sandbox = await connect(given);
    await sandbox.pause();
    await untilNotFound(sandbox);
    await sandbox.connect();
    await until("the preview is back", async () => (await get(sandbox)).ok);
  },

  /** Returns the id of a paused sandbox with `autoResume`. */
  async autoResume() {
    const sandbox = await serving({ lifecycle: { onTimeout: "pause", autoResume: true } });
    for (let round = 0; round < 2; round++) {
      await sandbox.pause();
      assert.match(await (await get(sandbox)).text(), /^Hello/);
      assert.equal((await sandbox.getInfo()).state, "running");
    }
    await sandbox.pause();
    return sandbox.sandboxId;
  },

  /** The helper is the parent of each command. */
  async killHelper() {
    const sandbox = await connect(given);
    await assert.rejects(sandbox.commands.run("kill -9 $PPID; sleep 60"));
    await sandbox.commands.run("true");
    await until("the preview is back", async () => (await get(sandbox)).ok);
  },
};

console.log(await STORIES[story]() ?? "");
Deno.exit(0);

async function serving(options: SandboxOpts = {}): Promise<Sandbox> {
  const sandbox = named(await Sandbox.create("base", { timeoutMs: 3_600_000, ...options }));
  await sandbox.files.write("/tmp/socket", SOCKET_SERVER);
  await sandbox.commands.run(SERVERS);
  return sandbox;
}

async function connect(id: string): Promise<Sandbox> {
  return named(await Sandbox.connect(id));
}

function named(sandbox: Sandbox): Sandbox {
  const names = [ENVD_PORT, WEB_PORT, SOCKET_PORT, CLOSED_PORT].map((port) => sandbox.getHost(port));
  Deno.writeTextFileSync(Deno.env.get("HOSTS_FILE") ?? "", `${Deno.env.get("NODE")} ${names.join(" ")}\n`, {
    append: true,
  });
  return sandbox;
}

function get(sandbox: Sandbox, headers: HeadersInit = {}, path = "/"): Promise<Response> {
  return fetch(`https://${sandbox.getHost(WEB_PORT)}${path}`, { headers });
}

async function untilNotFound(sandbox: Sandbox): Promise<void> {
  await until("the preview is gone", async () => {
    const response = await get(sandbox);
    const { message = "", sandboxId = "?" } = response.status === 502 ? await response.json() : {};
    return message === "The sandbox was not found" && sandbox.sandboxId.startsWith(sandboxId);
  });
}
