/**
 * Test server that runs out of file descriptors, so that it cannot accept its first connection. It then frees them and answers a
 * second connection. Needs a low limit of open files.
 */
import { once } from "node:events";
import net from "node:net";
import { setImmediate } from "node:timers/promises";
import { keepAccepting } from "../keep_accepting.ts";

/** Number of event loop iterations in which the server tries to accept the first connection. */
const TURNS = 100;

// Install a signal handler first, so that this test process is set up like the agent.
Deno.addSignalListener("SIGTERM", () => Deno.exit(1));

const server = net.createServer((socket) => {
  socket.on("error", () => {}); // Ignore errors, which occur because the first client has already disconnected.
  socket.end("accepted");
});
server.listen(0, "127.0.0.1");
await once(server, "listening");
keepAccepting(server);
const { port } = server.address() as net.AddressInfo;

const files: Deno.FsFile[] = [];
try {
  for (;;) files.push(await Deno.open("/dev/null"));
} catch (error) {
  if (!(error instanceof Error && "code" in error && error.code === "EMFILE")) throw error;
}
files.pop()!.close(); // Free one file descriptor for the client's end of the connection.
const early = await Deno.connect({ hostname: "127.0.0.1", port });
for (let turn = 0; turn < TURNS; turn++) await setImmediate();
for (const file of files) file.close();
early.close();

const late = await Deno.connect({ hostname: "127.0.0.1", port });
console.log(await new Response(late.readable).text());
server.close();
