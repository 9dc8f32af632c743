import http from "node:http";
import type { Socket } from "node:net";
import { once } from "node:events";
import { keepAccepting } from "../deno/keep_accepting.ts";
import type { SocketHandler } from "../engine.ts";
import { reasonOf } from "../lib/errors.ts";
import { directories, ignoreMissing } from "../lib/files.ts";
import type { Log } from "../lib/log.ts";
import type { MountCalls } from "../userns/mount_calls.ts";
import { readMountTable } from "./mount_table.ts";
import { PacedConnections } from "./paced_connections.ts";

/**
 * Maximum number of open connections from one container to its emulated Docker socket. The limit is high
 * because a log viewer opens two connections for each container that it shows.
 */
export const MAX_SOCKET_CONNECTIONS = 512;
/** Maximum number of unanswered requests on one connection. With more, the connection is closed. */
export const MAX_PIPELINED = 4;
/** Maximum size of a request's URL and headers, in bytes. */
export const MAX_HEADER_BYTES = 16 << 10;
/** Time within which a client must send a whole request, in milliseconds. */
const REQUEST_TIMEOUT_MS = 10_000;

/**
 * The Unix sockets that containers mount in place of Docker's socket. Each container has a separate socket,
 * which identifies the caller.
 *
 * A socket file cannot be bound a second time, so a container's mount would go stale when the agent restarts.
 * The socket is therefore a shared mount on the host, and a slave mount in the container. A restarted agent
 * mounts a new socket over the old one, and the kernel propagates that mount into the running container.
 */
export class DockerSockets implements AsyncDisposable {
  readonly #dir: string;
  readonly #calls: Pick<MountCalls, "bind" | "unmount" | "makePrivate" | "share">;
  readonly #servers = new Map<string, http.Server>();
  readonly #handler = Promise.withResolvers<SocketHandler>();

  constructor(stateDir: string, calls: Pick<MountCalls, "bind" | "unmount" | "makePrivate" | "share">) {
    this.#dir = `${stateDir}/sockets`;
    this.#calls = calls;
  }

  /**
   * Starts to answer requests on the sockets. Requests that arrived before this call were held, and are
   * answered now.
   */
  serve(handler: SocketHandler): void {
    this.#handler.resolve(handler);
  }

  /** Returns the host path of the emulated Docker socket that a container mounts. */
  path(id: string): string {
    return `${this.#dir}/${id}/first`;
  }

  /**
   * Creates the Docker API socket for a container. Call this before the container's task is created.
   * `firstHostId` is the host gid of the container's root, who is the only user of the host that can reach
   * the socket.
   */
  async open(id: string, firstHostId = 0): Promise<void> {
    await this.release(id);
    await Deno.mkdir(this.#dir, { recursive: true, mode: 0o711 });
    await Deno.mkdir(`${this.#dir}/${id}`, { mode: 0o710 });
    await Deno.chown(`${this.#dir}/${id}`, null, firstHostId);
    const path = this.path(id);
    await this.#listen(id, path);
    this.#calls.bind(path, path);
    // Make the socket's mount private and then shared, which gives it a propagation group of its own. A
    // replacement socket that is later mounted on top of it then appears only in the container, and not in
    // other mount namespaces.
    this.#calls.makePrivate(path);
    this.#calls.share(path);
  }

  /** Replaces the sockets that an earlier agent process has left in running containers. Logs failures. */
  async adopt(log: Log): Promise<void> {
    for (const id of await this.owners()) {
      try {
        await this.#removeReplacement(id);
        await this.#listen(id, this.#replacementPath(id));
        this.#calls.bind(this.#replacementPath(id), this.path(id));
      } catch (error) {
        log.error("cannot renew the Docker socket of a container; restart the container", {
          id,
          error: reasonOf(error),
        });
      }
    }
  }

  /** Closes and deletes a container's socket. Idempotent. */
  async release(id: string): Promise<void> {
    await this.#close(id);
    // Unmount up to twice: the container's original socket, and the socket that a restarted agent may have
    // mounted on top of it.
    this.#calls.unmount(this.path(id));
    this.#calls.unmount(this.path(id));
    await Deno.remove(`${this.#dir}/${id}`, { recursive: true }).catch(ignoreMissing);
  }

  /** Returns the ids of the containers for which the agent has created a Docker API socket. */
  owners(): Promise<string[]> {
    return directories(this.#dir);
  }

  /** Stops serving the containers' Docker sockets, but keeps their mounts for the next agent process. */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const id of [...this.#servers.keys()]) await this.#close(id);
  }

  #replacementPath(id: string): string {
    return `${this.#dir}/${id}/later`;
  }

  /**
   * After a restart, an agent mounts a new Docker socket over the one with which a container was started.
   * Unmounts and deletes that replacement socket, if there is one.
   */
  async #removeReplacement(id: string): Promise<void> {
    const mounts = readMountTable().filter(({ path }) => path.endsWith(`/sockets/${id}/first`));
    if (mounts.some(({ root }) => !root.endsWith("/first"))) this.#calls.unmount(this.path(id));
    await Deno.remove(this.#replacementPath(id)).catch(ignoreMissing);
  }

  async #listen(id: string, path: string): Promise<void> {
    const listener = this.#handler.promise.then((handler) => handler(id));
    /** Number of unanswered requests on each connection. */
    const open = new WeakMap<Socket, number>();
    const server = http.createServer({
      maxHeaderSize: MAX_HEADER_BYTES,
      headersTimeout: REQUEST_TIMEOUT_MS,
      requestTimeout: REQUEST_TIMEOUT_MS,
    }, async (request, response) => {
      const { socket } = request;
      if (socket.destroyed) return;
      const count = (change: number) => open.set(socket, (open.get(socket) ?? 0) + change);
      count(1);
      response.once("close", () => count(-1));
      if (open.get(socket)! > MAX_PIPELINED) return socket.destroy();
      // A pipelined request waits for its turn, because its response would otherwise be held in memory.
      if (response.socket === null) await new Promise((resolve) => response.once("socket", resolve));
      const handle = await listener;
      if (!socket.destroyed) handle(request, response);
    });
    // Put the rate limit between each connection and the server's own listener, which parses HTTP.
    const connections = new PacedConnections();
    const [parse] = server.listeners("connection");
    server.removeAllListeners("connection");
    server.on("connection", (socket: Socket) => parse.call(server, connections.wrap(socket) as Socket));
    server.maxConnections = MAX_SOCKET_CONNECTIONS;
    // Never time out idle connections. Docker's clients keep them open, and some do not retry a request if
    // the connection was closed.
    server.keepAliveTimeout = 0;
    await once(server.listen(path), "listening");
    this.#servers.set(id, server);
    keepAccepting(server);
    // Every user in the container may connect, because the group "docker" of the host has no meaning there.
    await Deno.chmod(path, 0o666);
  }

  async #close(id: string): Promise<void> {
    const server = this.#servers.get(id);
    if (server === undefined) return;
    this.#servers.delete(id);
    const closed = once(server.close(), "close");
    server.closeAllConnections();
    await closed;
  }
}
