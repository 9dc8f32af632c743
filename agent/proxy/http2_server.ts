import { closeQuietly } from "./io/sink.ts";

/** Deno's HTTP server for a single HTTP/2 connection, and the proxy's end of that connection. */
export interface Http2Server {
  conn: Deno.Conn;
  /** Shuts down gracefully: sends GOAWAY, completes the open streams, then closes the connection. */
  shutdown(): Promise<void>;
  /** Closes the connection and resolves once the server has ended. */
  close(): Promise<void>;
}

/**
 * Starts an HTTP server and opens the only connection to it. The server's Unix socket is in a private directory and is unlinked
 * before the function returns, so that no other process can reach the handler. Throws if no socket can be created, for example
 * without free file descriptors.
 */
export async function openHttp2Server(
  handler: (request: Request) => Promise<Response>,
  signal: AbortSignal,
): Promise<Http2Server> {
  const prefix = "hypercore-h2-";
  // In memory if the disk is full.
  const dir = await Deno.makeTempDir({ prefix }).catch(() => Deno.makeTempDir({ prefix, dir: "/dev/shm" }));
  let server: Deno.HttpServer | undefined;
  try {
    const path = `${dir}/s`;
    server = Deno.serve({ path, automaticCompression: false, onListen: () => {} }, handler);
    // DENO_SERVE_ADDRESS takes precedence over these options and would expose the handler.
    if (server.addr.transport !== "unix") throw new Error("DENO_SERVE_ADDRESS is set");
    const conn = await Deno.connect({ transport: "unix", path });
    const opened = new OpenHttp2Server(conn, server);
    if (signal.aborted) closeQuietly(conn);
    signal.throwIfAborted();
    return opened;
  } catch (error) {
    await server?.shutdown();
    throw error;
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

class OpenHttp2Server implements Http2Server {
  #stopping?: Promise<void>;

  constructor(readonly conn: Deno.Conn, private readonly server: Deno.HttpServer) {}

  shutdown(): Promise<void> {
    return this.#stopping ??= this.server.shutdown();
  }

  async close(): Promise<void> {
    closeQuietly(this.conn);
    await this.shutdown();
  }
}
