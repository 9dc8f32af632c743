/** Size of a yamux frame header (version 0), bytes. Its fields are version, type, flags, stream id and length, all big-endian. */
export const HEADER_BYTES = 12;
/** Initial send window of a stream, bytes. */
export const INITIAL_WINDOW_BYTES = 256 * 1024;

/** Types of yamux frames. */
export const FrameType = { data: 0, windowUpdate: 1, ping: 2, goAway: 3 } as const;

/**
 * Flags of frames. For data and window updates: SYN opens a stream, ACK accepts it, FIN closes one direction,
 * RST resets the stream. For pings: SYN marks the request, ACK the response.
 */
export const Flag = { syn: 1, ack: 2, fin: 4, rst: 8 } as const;

/** GOAWAY reason code for a normal shutdown. */
export const GOING_AWAY_NORMALLY = 0;

/** Thrown if the peer violated the yamux protocol, which makes the connection unusable. */
export class MuxProtocolError extends Error {
  override readonly name = "MuxProtocolError";
}

/** Header of a yamux frame. */
export interface FrameHeader {
  type: number;
  flags: number;
  /** Id of the stream; 0 for frames of the session itself. */
  streamId: number;
  /**
   * For data, the number of bytes that follow; for a window update, the additional credit; for a ping, its id; for GOAWAY, the
   * reason code.
   */
  length: number;
}

/** Writes a frame header of {@linkcode HEADER_BYTES} at offset `at`. */
export function writeHeader(
  view: DataView,
  at: number,
  { type, flags, streamId, length }: FrameHeader,
): void {
  view.setUint16(at, type); // the high byte of this field is the protocol version, which is 0
  view.setUint16(at + 2, flags);
  view.setUint32(at + 4, streamId);
  view.setUint32(at + 8, length);
}

/**
 * Parses the frame header at offset `at` and stores the result in `into`. Throws a {@linkcode MuxProtocolError} if the version is
 * not supported or the type is unknown.
 */
export function readHeader(view: DataView, at: number, into: FrameHeader): void {
  const type = view.getUint16(at);
  if (type > FrameType.goAway) {
    throw new MuxProtocolError(`a frame has an unsupported version (${type >> 8}) or type (${type & 0xff})`);
  }
  into.type = type;
  into.flags = view.getUint16(at + 2);
  into.streamId = view.getUint32(at + 4);
  into.length = view.getUint32(at + 8);
}
