import type net from "node:net";

/** Shared by all sockets, whose listeners use their data at once. */
const READ_BUFFER = new Uint8Array(1 << 20);

/**
 * Makes a plain TCP socket read into one large buffer, instead of a new one for every 64 KiB. The data of its `data`
 * events is then valid only during the event, which suits the socket of an HTTP/2 session.
 *
 * This is the option `onread` of `node:net`, which a server of Deno 2.9 does not offer for the sockets that it accepts.
 * If Deno's internals differ, the socket reads as before. Remove when `node:http2` reads its socket natively.
 */
export function readInLargeChunks(socket: net.Socket): void {
  const keys = Object.getOwnPropertySymbols(socket);
  const buffer = keys.find(({ description }) => description === "kBuffer");
  const callback = keys.find(({ description }) => description === "kBufferCb");
  const handle = Reflect.get(socket, "_handle") as { useUserBuffer?(buffer: Uint8Array): void } | null;
  if (buffer === undefined || callback === undefined || handle?.useUserBuffer === undefined) return;
  const onRead = (count: number): void => {
    // Bytes that the socket still buffers come first.
    if (socket.readableLength > 0) socket.push(READ_BUFFER.slice(0, count));
    else socket.emit("data", READ_BUFFER.subarray(0, count));
  };
  Object.assign(socket, { [buffer]: READ_BUFFER, [callback]: onRead });
  handle.useUserBuffer(READ_BUFFER);
}
