import { isIpv6 } from "./host_port.ts";

/** A machine to log in to with ssh. */
export interface SshDestination {
  /**
   * `[USER@]HOST`, where the host can be an alias from the ssh configuration. It never begins with `-`, so
   * ssh cannot take it for a flag.
   */
  login: string;
  port?: number;
}

const DESTINATION = /^(?:ssh:\/\/)?(\w[\w.@-]*@)?(?:(\w[\w.-]*)|\[([0-9a-f:.]+)\])(?::(\d+))?\/?$/i;

/** Parses `[ssh://][USER@]HOST[:PORT]`. An IPv6 address needs brackets only before a port. Throws an Error that does not repeat the text, which may contain a password. */
export function parseSshDestination(text: string): SshDestination {
  const match = DESTINATION.exec(text.replace(/[^@]+$/, (host) => isIpv6(host) ? `[${host}]` : host));
  if (match === null) throw new Error("the ssh destination must be [USER@]HOST[:PORT]");
  const [, user = "", name, address, digits] = match;
  const port = digits === undefined ? undefined : Number(digits);
  if (port !== undefined && (port < 1 || port > 65_535)) throw new Error("the port must be 1 to 65535");
  return { login: user + (name ?? address), port };
}

/** Validates a user name for an ssh destination. Throws an Error if it is invalid. */
export function parseSshUser(text: string): string {
  if (!/^\w[\w.@-]*$/.test(text)) throw new Error(`"${text}" is not the name of a user`);
  return text;
}
