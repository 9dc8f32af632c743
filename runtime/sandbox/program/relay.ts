/** Connects the node's proxy to the ports on the sandbox's loopback. runtime/contract/relay.ts has the protocol. */

import { RELAY_KEY_LENGTH, RELAY_PORT, type RelayKeys, RelayStatus } from "../../contract/relay.ts";

/** Maximum number of connections, which bounds the helper's memory. Further connections are closed. */
export const MAX_RELAYED = 512;
/** Time within which a connection must send its greeting, in milliseconds. */
const GREETING_MS = 10_000;
const BUFFER_BYTES = 16 << 10;

export class Relay {
  /** Answers by greeting. Earlier keys stay valid, because the proxy outlives the agent that has chosen them. */
  readonly #answers = new Map<string, string>();
  #connections = 0;

  constructor(private readonly listen = (): Deno.TcpListener => Deno.listen({ port: RELAY_PORT })) {}

  /** Accepts these keys. The first call opens the port. */
  open({ greeting, answer }: RelayKeys): void {
    if (this.#answers.size === 0) void this.#accept(this.listen());
    this.#answers.set(greeting, answer);
  }

  async #accept(listener: Deno.TcpListener): Promise<void> {
    for (;;) {
      try {
        const conn = await listener.accept();
        if (this.#connections++ >= MAX_RELAYED) conn.close();
        // A failure only means that one side has disconnected.
        this.#serve(conn).catch(() => {}).finally(() => this.#connections--);
      } catch (error) {
        if (error instanceof Deno.errors.BadResource) return;
        // Wait for a free file descriptor.
        await new Promise((resolve) => setTimeout(resolve, 100));
      }
    }
  }

  async #serve(conn: Deno.TcpConn): Promise<void> {
    using proxy = conn;
    const greeting = await readGreeting(proxy);
    const answer = this.#answers.get(greeting.slice(0, RELAY_KEY_LENGTH));
    if (answer === undefined) return;
    const port = Number(greeting.slice(RELAY_KEY_LENGTH));
    // A server that listens on "localhost" may have either address.
    using server = await Deno.connect({ hostname: "127.0.0.1", port })
      .catch(() => Deno.connect({ hostname: "::1", port })).catch(() => undefined);
    for (const each of [proxy, server]) each?.setNoDelay(true);
    await proxy.write(new TextEncoder().encode(answer + (server ? RelayStatus.open : RelayStatus.closed)));
    // A server may respond without reading the whole request, so a failed write to it ends nothing.
    if (server) {
      await Promise.all([
        copy(proxy, server).catch(() => server.closeWrite().catch(() => {})),
        copy(server, proxy),
      ]);
    }
  }
}

async function readGreeting(conn: Deno.TcpConn): Promise<string> {
  const bytes = new Uint8Array(RELAY_KEY_LENGTH + 5);
  const timer = setTimeout(() => conn.close(), GREETING_MS);
  try {
    for (let at = 0; at < bytes.length;) at += await conn.read(bytes.subarray(at)) ?? Infinity;
    return new TextDecoder().decode(bytes);
  } finally {
    clearTimeout(timer);
  }
}

async function copy(from: Deno.TcpConn, to: Deno.TcpConn): Promise<void> {
  const buffer = new Uint8Array(BUFFER_BYTES);
  for (let length; (length = await from.read(buffer)) !== null;) {
    for (let at = 0; at < length;) at += await to.write(buffer.subarray(at, length));
  }
  await to.closeWrite();
}
