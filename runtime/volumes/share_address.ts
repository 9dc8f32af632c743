/** Addresses of network shares, such as `nfs://10.0.0.5/export/media` or `cifs://nas/My%20Films`. */

import { urlHost } from "../lib/hosts.ts";

/** Types of the network file systems that nodes mount. */
export const SHARE_TYPES = ["nfs", "nfs4", "cifs", "smb3"];

/** The location of a network share. */
export interface ShareAddress {
  /** Type of the network file system, such as "nfs" or "cifs". One of {@linkcode SHARE_TYPES}. */
  type: string;
  /** Host name or IP address of the server. An IPv6 address has no brackets. */
  host: string;
  /** Absolute path on the server. For CIFS, the first component is the share's name. */
  path: string;
}

const ADDRESS = /^(\w+):\/\/(?:\[([\da-f:.]+)\]|([\w.-]+))(\/[^\s\p{Cc}]*)$/iu;

/** Returns the text form of an address. It contains no white space, so that it can be an allowlist entry. */
export function formatShareAddress({ type, host, path }: ShareAddress): string {
  return `${type}://${urlHost(host)}${escaped(path)}`;
}

/** Returns the address of a directory in a share. `subpath` is a normalized relative path, and may be empty. */
export function addressBelow(address: string, subpath: string): string {
  return subpath === "" ? address : `${address.replace(/\/$/, "")}/${escaped(subpath)}`;
}

/** Parses the result of {@linkcode formatShareAddress}. Throws an Error for any other text. */
export function parseShareAddress(text: string): ShareAddress {
  const [, type, ipv6, name, path] = ADDRESS.exec(text) ?? [];
  if (!SHARE_TYPES.includes(type)) {
    throw new Error("a share needs a server and a path, as in nfs://10.0.0.5/export or cifs://nas/media");
  }
  return { type, host: ipv6 ?? name, path: decodeURIComponent(path) };
}

/** Returns a share's name in the form that mount(2) expects: `HOST:/PATH` for NFS, `//HOST/PATH` for CIFS. */
export function deviceOf({ type, host, path }: ShareAddress): string {
  return type.startsWith("nfs") ? `${urlHost(host)}:${path}` : `//${host}${path}`;
}

function escaped(path: string): string {
  return path.replace(/[\s%,]/g, encodeURIComponent);
}
