import type tls from "node:tls";
import { nodeModule } from "./modules.ts";

/** The part of a socket's internal handle that {@linkcode connectTls} needs. */
interface Handle {
  setHandle(owner: object): void;
}

/**
 * Like `tls.connect`. In Deno 2.9 the native side of a socket that is closed before TCP has connected refers to it for ever, so each
 * attempt to reach a dead node would leak a socket with its listeners. This replaces that reference by one to an empty object.
 *
 * Remove when findings/deno-tls-socket-kept-after-refusal.sh fails.
 */
export function connectTls(options: tls.ConnectionOptions): tls.TLSSocket {
  const socket = nodeModule("node:tls").connect(options);
  const { _handle: handle } = socket as unknown as { _handle: Handle | null };
  const release = () => handle?.setHandle({});
  return socket.once("close", release).once("connect", () => socket.off("close", release));
}
