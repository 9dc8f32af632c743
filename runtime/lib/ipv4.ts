/**
 * Converts IPv4 addresses between text, bytes and numbers. The library `ipaddr.js` does not fit here: it has
 * no numeric form, it accepts `127.1` and `0x7f.0.0.1`, and it would read a part such as `010`, which
 * existing network policies may contain, as octal 8.
 */

/** Reports whether `text` is an IPv4 address in canonical form: four decimal parts without leading zeros. */
export function isIpv4(text: string): boolean {
  return ipv4Bytes(text)?.join(".") === text;
}

/** Parses four decimal parts, which may have leading zeros. Returns undefined for any other text. */
export function ipv4Bytes(text: string): number[] | undefined {
  const bytes = /^(\d{1,3})\.(\d{1,3})\.(\d{1,3})\.(\d{1,3})$/.exec(text)?.slice(1).map(Number);
  return bytes?.every((byte) => byte <= 255) ? bytes : undefined;
}

/** Returns an address as an unsigned 32-bit number; NaN if {@linkcode ipv4Bytes} refuses it. */
export function ipv4Number(text: string): number {
  return ipv4Bytes(text)?.reduce((sum, byte) => sum * 256 + byte) ?? NaN;
}

/** Formats an address that is given as a number. */
export function ipv4Text(address: number): string {
  return [24, 16, 8, 0].map((shift) => (address >>> shift) & 255).join(".");
}

/** Returns the number of addresses in a network whose prefix has `prefix` bits. */
export function networkSize(prefix: number): number {
  return 2 ** (32 - prefix);
}
