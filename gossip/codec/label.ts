import { DecodeError } from "./error.ts";
import { concatBytes } from "../../runtime/lib/streams.ts";
import { NO_BYTES, utf8 } from "./text.ts";
import { MessageType } from "./types.ts";

/**
 * Encodes the label header of packets and streams. Nodes reject messages with another cluster's label. Returns an empty array for
 * an empty label. Throws RangeError if the label exceeds 255 bytes.
 */
export function encodeLabelHeader(label: string): Uint8Array {
  if (label === "") return NO_BYTES;
  const bytes = utf8(label);
  if (bytes.length > 255) throw new RangeError(`Cannot use label "${label}": it has more than 255 bytes`);
  return concatBytes([new Uint8Array([MessageType.hasLabel, bytes.length]), bytes]);
}

/**
 * Returns the length of the label header at the start of `bytes`: 0 if there is none, undefined if it is
 * truncated.
 */
export function labelHeaderLength(bytes: Uint8Array): number | undefined {
  if (bytes[0] !== MessageType.hasLabel) return 0;
  const length = bytes[1];
  if (length === undefined) return undefined;
  if (length === 0) throw new DecodeError("label", "it is empty");
  return bytes.length < 2 + length ? undefined : 2 + length;
}
