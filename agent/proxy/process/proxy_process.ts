import type { ArgumentsOf, Link } from "../rpc/link.ts";
import type { ProxyChild } from "./child.ts";
import type { HostCalls } from "./host.ts";

/** Timeout for the start of a process and for all calls but pings, which can wait for the start of a worker, milliseconds. */
export const CALL_MS = 120_000;

/** A process with its link to this agent. */
export class ProxyProcess {
  constructor(readonly child: ProxyChild, readonly link: Link<HostCalls>, private readonly hangMs: number) {}

  /** Like {@linkcode Link.call}, but ends the link if the process hangs. */
  call<Name extends keyof HostCalls>(name: Name, ...args: ArgumentsOf<HostCalls[Name]>): Promise<unknown> {
    const timeoutMs = name === "ping" ? this.hangMs : CALL_MS;
    return this.link.callWithin({ timeoutMs, starvedMs: this.child.starvedMs }, name, ...args);
  }
}
