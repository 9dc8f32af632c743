import net from "node:net";

/** Sends a raw request to a local port. Returns everything that is received until the connection closes. */
export function exchange(port: number, request: string): Promise<string> {
  return new Promise((resolve) => {
    const socket = net.connect(port, "127.0.0.1", () => socket.write(request));
    let text = "";
    socket.on("data", (chunk) => text += chunk);
    socket.on("error", () => {}); // Ignore errors. The data that was received before is the result.
    socket.on("close", () => resolve(text));
  });
}
