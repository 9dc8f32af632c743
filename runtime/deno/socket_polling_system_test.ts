import assert from "node:assert/strict";
import { POLL_INTERVAL_VARIABLE } from "./socket_polling.ts";

/**
 * Keeps its event loop busy with file operations, and sends itself packets. Prints its arguments, its process id, and the median number of
 * operations that ended between the sending and the receipt of a packet.
 */
const PROGRAM = `
  import { pollSocketsEveryTurn } from "${new URL("./socket_polling.ts", import.meta.url)}";
  pollSocketsEveryTurn();
  const socket = Deno.listenDatagram({ transport: "udp", hostname: "127.0.0.1", port: 0 });
  let operations = 0;
  const waits = [];
  for (let lane = 0; lane < 2; lane++) {
    (async () => {
      for (;; operations++) {
        const pending = Deno.stat("/");
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2);
        await pending;
      }
    })();
  }
  for (let packet = 0; packet < 21; packet++) {
    const received = socket.receive();
    await new Promise((resolve) => setTimeout(resolve, 10));
    await socket.send(new Uint8Array(1), socket.addr);
    const before = operations;
    await received;
    waits.push(operations - before);
  }
  console.log(JSON.stringify({ args: Deno.args, pid: Deno.pid, median: waits.sort((a, b) => a - b)[10] }));
  Deno.exit(0);
`;

Deno.test("a busy event loop still reads its sockets, and the process keeps its id and arguments", async () => {
  const dir = await Deno.makeTempDir({ prefix: "hc-polling-" });
  await using _ = { [Symbol.asyncDispose]: () => Deno.remove(dir, { recursive: true }) };
  await Deno.writeTextFile(`${dir}/busy.js`, PROGRAM);
  const { [POLL_INTERVAL_VARIABLE]: _inherited, ...env } = Deno.env.toObject();
  const args = ["two words", "", "é"];
  const child = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", "--no-config", "--unstable-net", `${dir}/busy.js`, ...args],
    clearEnv: true,
    env,
    stdout: "piped",
  }).spawn();
  const { median, ...process } = await new Response(child.stdout).json();
  assert.ok((await child.status).success);
  assert.deepEqual(process, { args, pid: child.pid });
  assert.ok(median < 20, `a packet waited for ${median} file operations`);
});
