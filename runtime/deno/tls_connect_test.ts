import type tls from "node:tls";
import { until } from "../../tests/support/until.ts";
import { collectGarbage } from "./free_memory.ts";
import { connectTls } from "./tls_connect.ts";

Deno.test("a TLS socket that was refused, or destroyed before it connected, is collected", async () => {
  const sockets = [attempt(), attempt((socket) => socket.destroy())];
  await until("the sockets are collected", () => {
    collectGarbage();
    return sockets.every((socket) => socket.deref() === undefined);
  });
});

function attempt(then?: (socket: tls.TLSSocket) => void): WeakRef<tls.TLSSocket> {
  const socket = connectTls({ host: "127.0.0.1", port: 1 }).on("error", () => {});
  then?.(socket);
  return new WeakRef(socket);
}
