import { byteAt, uint32At } from "../../../runtime/lib/elements.ts";
import { joinBytes, latin1Bytes } from "../http1/bytes.ts";

/** Connection preface: the first bytes that an HTTP/2 client sends (RFC 9113 §3.4). */
export const PREFACE: Readonly<Uint8Array> = latin1Bytes("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");

/** Types of HTTP/2 frames (RFC 9113 §6). */
export const FrameType = {
  Data: 0,
  Headers: 1,
  Priority: 2,
  Reset: 3,
  Settings: 4,
  PushPromise: 5,
  Ping: 6,
  GoAway: 7,
  WindowUpdate: 8,
  Continuation: 9,
} as const;

export const Flag = { EndStream: 1, Ack: 1, EndHeaders: 4, Padded: 8, Priority: 32 } as const;

export const ErrorCode = {
  None: 0,
  Protocol: 1,
  Internal: 2,
  FrameSize: 6,
  RefusedStream: 7,
  Compression: 9,
  EnhanceYourCalm: 11,
} as const;

/** Identifiers of settings (RFC 9113 §6.5.2). */
export const Setting = {
  HeaderTableSize: 1,
  EnablePush: 2,
  MaxConcurrentStreams: 3,
  InitialWindowSize: 4,
  MaxFrameSize: 5,
} as const;

export const HEADER_BYTES = 9;
/** Maximum payload of a frame, bytes. This is the default of HTTP/2, and the proxy prevents both sides from raising it. */
export const MAX_PAYLOAD_BYTES = 16 * 1024;

const SETTING_BYTES = 6;

export interface Frame {
  type: number;
  flags: number;
  stream: number;
  payload: Uint8Array;
}

/** Thrown for a connection error (RFC 9113 §5.4.1): a protocol violation after which the connection must be closed. */
export class Http2Error extends Deno.errors.InvalidData {
  constructor(readonly code: number, message: string) {
    super(message);
  }
}

/**
 * Parses the HTTP/2 frame at `start`. Returns undefined if the frame is incomplete. The payload is a view of
 * the buffer. Throws {@linkcode Http2Error} for a payload above {@linkcode MAX_PAYLOAD_BYTES}.
 */
export function readFrame(buffer: Uint8Array, start: number, end: number): Frame | undefined {
  if (end - start < HEADER_BYTES) return undefined;
  const bytes = uint32At(buffer, start) >>> 8;
  if (bytes > MAX_PAYLOAD_BYTES) throw new Http2Error(ErrorCode.FrameSize, "a frame is too large");
  const payloadStart = start + HEADER_BYTES;
  if (end - payloadStart < bytes) return undefined;
  return {
    type: byteAt(buffer, start + 3),
    flags: byteAt(buffer, start + 4),
    stream: uint32At(buffer, start + 5) & 0x7fffffff,
    payload: buffer.subarray(payloadStart, payloadStart + bytes),
  };
}

/**
 * Reports whether a client's frame is valid and allowed at this stage of the connection. `isRequested`: whether the client has
 * already sent its first request.
 */
export function isWellFormed({ type, flags, stream, payload }: Frame, isRequested = false): boolean {
  switch (type) {
    case FrameType.Headers:
    case FrameType.Continuation:
      return stream % 2 === 1;
    case FrameType.Priority:
      return stream !== 0 && payload.length === 5;
    case FrameType.Settings:
      if ((flags & Flag.Ack) !== 0) return stream === 0 && payload.length === 0;
      return stream === 0 && payload.length % SETTING_BYTES === 0 &&
        readSettings(payload).every(isValidSetting);
    case FrameType.Ping:
      return stream === 0 && payload.length === 8 && (flags & Flag.Ack) === 0;
    case FrameType.WindowUpdate:
      return (stream === 0 || isRequested) && payload.length === 4 && uint32At(payload, 0) > 0;
    default:
      return isRequested || type > FrameType.Continuation; // Unknown frame types are valid, and are ignored.
  }
}

function isValidSetting([id, value]: [id: number, value: number]): boolean {
  if (id === Setting.EnablePush) return value <= 1;
  if (id === Setting.InitialWindowSize) return value < 2 ** 31;
  return id !== Setting.MaxFrameSize || (value >= MAX_PAYLOAD_BYTES && value < 2 ** 24);
}

export function encodeFrame({ type, flags, stream, payload }: Frame): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES + payload.length);
  bytes.set(payload, HEADER_BYTES);
  return putFrameHeader(bytes, { type, flags, stream });
}

/** Writes the header of a frame into its first {@linkcode HEADER_BYTES}, which the payload follows. Returns the frame. */
export function putFrameHeader(
  frame: Uint8Array,
  { type, flags, stream }: Omit<Frame, "payload">,
): Uint8Array {
  const payloadBytes = frame.length - HEADER_BYTES;
  frame.set([payloadBytes >> 16, payloadBytes >> 8, payloadBytes, type, flags]);
  writeUint32(frame, 5, stream);
  return frame;
}

/** Encodes a header block as one HEADERS frame and the CONTINUATION frames that it needs. */
export function encodeHeaders(stream: number, block: Uint8Array, isEnd: boolean): Uint8Array {
  const frames: Uint8Array[] = [];
  for (let at = 0; at === 0 || at < block.length; at += MAX_PAYLOAD_BYTES) {
    const isLast = at + MAX_PAYLOAD_BYTES >= block.length;
    frames.push(encodeFrame({
      type: at === 0 ? FrameType.Headers : FrameType.Continuation,
      flags: (isLast ? Flag.EndHeaders : 0) | (at === 0 && isEnd ? Flag.EndStream : 0),
      stream,
      payload: block.subarray(at, at + MAX_PAYLOAD_BYTES),
    }));
  }
  return joinBytes(frames);
}

/** Encodes a frame whose payload consists of 32-bit numbers: RST_STREAM, WINDOW_UPDATE or GOAWAY. */
export function encodeNumbers(type: number, stream: number, ...numbers: number[]): Uint8Array {
  const payload = new Uint8Array(4 * numbers.length);
  numbers.forEach((number, i) => writeUint32(payload, 4 * i, number));
  return encodeFrame({ type, flags: 0, stream, payload });
}

export function encodeSettings(settings: readonly (readonly [id: number, value: number])[]): Uint8Array {
  const payload = new Uint8Array(SETTING_BYTES * settings.length);
  settings.forEach(([id, value], i) => {
    payload[SETTING_BYTES * i + 1] = id;
    writeUint32(payload, SETTING_BYTES * i + 2, value);
  });
  return encodeFrame({ type: FrameType.Settings, flags: 0, stream: 0, payload });
}

/**
 * Returns the settings in a SETTINGS frame. Ignores ids above 255, because all standard settings have lower
 * ids.
 */
export function readSettings(payload: Uint8Array): [id: number, value: number][] {
  const settings: [number, number][] = [];
  for (let at = 0; at + SETTING_BYTES <= payload.length; at += SETTING_BYTES) {
    if (payload[at] === 0) settings.push([byteAt(payload, at + 1), uint32At(payload, at + 2)]);
  }
  return settings;
}

function writeUint32(bytes: Uint8Array, at: number, value: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}
