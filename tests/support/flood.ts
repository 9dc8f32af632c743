/**
 * `flood.ts sink PORT` accepts connections and never answers. `flood.ts HOST PORT COUNT TEXT` opens that many connections and sends
 * the text on each; then it keeps adding some. Each prints a line when it is ready, and runs until it is killed.
 *
 * @module
 */
/** Number of connections that are opened at once; fewer than the backlog of a listener. */
const BATCH = 64;
const PAUSE_MS = 10;

/** Holds a connection until its peer ends it. */
async function hold(conn: Deno.Conn): Promise<void> {
  const buffer = new Uint8Array(512);
  while (await conn.read(buffer).catch(() => null) !== null);
  conn.close();
}

const [hostname, port, count, text] = Deno.args;
if (hostname === "sink") {
  const listener = Deno.listen({ port: Number(port), tcpBacklog: 4_096 });
  console.log("ready");
  for await (const conn of listener) {
    // A reset is sent only once. If it is lost, only a probe shows that the peer has gone.
    conn.setKeepAlive(true);
    hold(conn);
  }
}

async function open(): Promise<void> {
  const conn = await Deno.connect({ hostname, port: Number(port) });
  // The proxy may have refused the connection already.
  if (text !== "") await conn.write(new TextEncoder().encode(text)).catch(() => {});
  hold(conn);
}

for (let opened = 0; opened < Number(count); opened += BATCH) {
  await Promise.all(Array.from({ length: BATCH }, open));
}
console.log("ready");
// On a busy machine, a connection can be reset or time out before this process sees it open.
setInterval(() => open().catch(() => {}), PAUSE_MS);
