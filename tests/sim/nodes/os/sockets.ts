/** The sockets of `node:net` and of Deno, on the simulated network. @module */
import { EventEmitter, on, once } from "node:events";
import http from "node:http";
import net from "node:net";
import { Duplex } from "node:stream";
import { nodeStream } from "../../../../gossip/net/node_stream.ts";
import { Process } from "./scheduler.ts";
import { type Segment, TcpEnd } from "./tcp.ts";

/** Stands in for `net.Socket`. */
export class Socket extends Duplex {
  bytesRead = 0;
  /** Takes the next chunk in place of the stream's reader. */
  intercept: ((chunk: Uint8Array) => void) | undefined;
  readonly #end: TcpEnd;

  constructor(end: TcpEnd, owner: Process) {
    super({ allowHalfOpen: false });
    this.#end = end;
    end.onSegment = (segment) => owner.after(0, () => this.#receive(segment));
    const close = () => end.close();
    owner.resources.add(close);
    this.once("close", () => owner.resources.delete(close));
  }

  static connect(to: { host: string; port: number }): Socket {
    const end = new TcpEnd(Process.current.host);
    end.connect(to);
    return new Socket(end, Process.current);
  }

  get localAddress(): string {
    return this.#end.host.address;
  }

  get remoteAddress(): string | undefined {
    return this.#end.peer?.host.address;
  }

  get remotePort(): number | undefined {
    return this.#end.peer?.port;
  }

  setNoDelay(): this {
    return this;
  }

  ref(): void {}

  unref(): void {}

  destroySoon(): void {
    this.end(() => this.destroy());
  }

  override _read(): void {}

  override _write(chunk: Uint8Array, _encoding: string, done: () => void): void {
    this.#end.send(new Uint8Array(chunk));
    done();
  }

  override _final(done: () => void): void {
    this.#end.send("end");
    done();
  }

  override _destroy(error: Error | null, done: (error: Error | null) => void): void {
    this.#end.close();
    done(error);
  }

  #receive(segment: Segment): void {
    if (this.destroyed) return;
    if (segment === "accepted") this.emit("connect");
    else if (segment === "end") this.push(null);
    else if (typeof segment === "string") this.destroy(Object.assign(new Error(segment), { code: segment }));
    else {
      const { intercept } = this;
      this.intercept = undefined;
      this.bytesRead += segment.length;
      if (intercept === undefined) this.push(segment);
      else intercept(segment);
    }
  }
}

/** Stands in for `net.Server`. */
class Server extends EventEmitter {
  #bound: ReturnType<typeof bind> | undefined;

  listen({ port }: { port: number }, done: () => void): void {
    const owner = Process.current;
    this.#bound = bind(owner.host.tcp, {
      port,
      listener(end) {
        const socket = new Socket(end, owner);
        owner.after(0, () => accept(socket));
      },
    });
    const accept = (socket: Socket) => this.emit("connection", socket);
    owner.after(0, done);
  }

  address(): Deno.NetAddr | undefined {
    return this.#bound?.addr;
  }

  close(done = () => {}): void {
    this.#bound?.close();
    this.emit("close");
    Process.current.after(0, done);
  }
}

/** Replaces the functions that open sockets. */
export function installSockets(): void {
  Object.assign(net, {
    connect: Socket.connect,
    createServer: (accept: object | (() => void)) =>
      typeof accept === "function" ? new Server().on("connection", accept as () => void) : new Server(),
  });
  // The simulated clients do not speak HTTP/1.1, so its servers only occupy their ports.
  Object.assign(http, { createServer: () => new Server() });
  Object.assign(Deno, {
    connect,
    listenDatagram,
    // The agent opens such ports only so that the kernel answers probes.
    listen: ({ port }: Deno.ListenOptions) => bind(Process.current.host.tcp, { port, listener() {} }),
    networkInterfaces() {
      const { address } = Process.current.host;
      return [{ name: "eth0", family: "IPv4", address, netmask: "255.255.255.0", cidr: `${address}/24` }];
    },
  });
}

/** Occupies a port of the running process's machine, until `close` or the end of the process. */
function bind<L>(ports: Map<number, L>, options: { port?: number; listener: L }) {
  const { host, resources } = Process.current, port = options.port || host.freePort();
  if (ports.has(port)) throw new Deno.errors.AddrInUse("Address already in use (os error 98)");
  const close = () => void (resources.delete(close) && ports.delete(port));
  ports.set(port, options.listener);
  resources.add(close);
  const addr: Deno.NetAddr = { transport: ports === host.tcp ? "tcp" : "udp", hostname: host.address, port };
  return { addr, close, [Symbol.dispose]: close };
}

async function connect({ hostname = "", port, signal }: Deno.ConnectOptions) {
  const socket = Socket.connect({ host: hostname, port });
  await once(socket, "connect", { signal }).catch((error) => {
    socket.destroy();
    throw error;
  });
  return Object.assign(nodeStream(socket as Duplex as net.Socket), { setNoDelay() {} });
}

function listenDatagram({ port }: Deno.ListenOptions) {
  const owner = Process.current, { host } = owner, inbox = new EventEmitter(), packets = on(inbox, "packet");
  const { addr, close } = bind(host.udp, {
    port,
    listener: (packet, from) => owner.after(0, () => inbox.emit("packet", packet, from)),
  });
  return {
    addr,
    [Symbol.asyncIterator]: () => packets,
    async receive() {
      const { done, value } = await packets.next();
      if (done) throw new Deno.errors.BadResource("The socket is closed");
      return value;
    },
    send(bytes: Uint8Array, to: Deno.NetAddr) {
      const packet = new Uint8Array(bytes);
      if (owner.isAlive) {
        host.send(host.resolve(to.hostname), ({ udp }) => udp.get(to.port)?.(packet, addr), packet.length);
      }
      return Promise.resolve(packet.length);
    },
    close() {
      close();
      void packets.return!();
    },
  };
}
