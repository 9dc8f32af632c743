import type { ArgumentsOf, Link } from "../rpc/link.ts";
import type { ProxyChild } from "./child.ts";
import type { HostCalls } from "./host.ts";

/**
 * Timeout for starting a proxy process and for all calls except pings, in milliseconds. It is long because a
 * call may have to wait for a worker to start.
 */
export const CALL_MS = 120_000;

/** A proxy process together with the RPC link to this agent. */
export class ProxyProcess {
  constructor(readonly child: ProxyChild, readonly link: Link<HostCalls>, private readonly hangMs: number) {}

  /**
   * Calls a method in the proxy process, with a timeout. Closes the RPC link if the process hangs. See
   * {@linkcode Link.call}.
   */
  call<Name extends keyof HostCalls>(name: Name, ...args: ArgumentsOf<HostCalls[Name]>): Promise<unknown> {
    const timeoutMs = name === "ping" ? this.hangMs : CALL_MS;
    return this.link.callWithin({ timeoutMs, starvedMs: this.child.starvedMs }, name, ...args);
  }
}
