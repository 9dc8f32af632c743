import type { ProxyChild } from "./child.ts";
import type { HostCalls } from "./host.ts";
import type { ArgumentsOf, Link } from "./link.ts";

/** Timeout for the start of a process and for all calls but pings, which can wait for the start of a worker, milliseconds. */
export const CALL_MS = 120_000;

/** A process with its link to this agent. */
export class ProxyProcess {
  constructor(readonly child: ProxyChild, readonly link: Link<HostCalls>, private readonly hangMs: number) {}

  /** Like {@linkcode Link.call}, but ends the link if the process hangs. */
  call<Name extends keyof HostCalls>(name: Name, ...args: ArgumentsOf<HostCalls[Name]>): Promise<unknown> {
    const timeoutMs = name === "ping" ? this.hangMs : CALL_MS;
    const cancel = this.child.setTimeout(() => this.link.close(`it does not answer "${name}"`), timeoutMs);
    return this.link.call(name, ...args).finally(cancel);
  }
}
