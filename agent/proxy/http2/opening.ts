import { writeAll } from "../../../runtime/lib/streams.ts";
import { joinBytes } from "../http1/bytes.ts";
import type { WriteHalf } from "../io/conn.ts";
import type { Source } from "../io/source.ts";
import type { ProxyLimits } from "../limits.ts";
import {
  encodeFrame,
  encodeSettings,
  ErrorCode,
  Flag,
  type Frame,
  FrameType,
  HEADER_BYTES,
  Http2Error,
  isWellFormed,
  PREFACE,
  readFrame,
  Setting,
} from "./frames.ts";
import { type HeaderBlock, HeaderReader } from "./header_reader.ts";
import type { HeaderField } from "./hpack.ts";
import { authorityOf } from "./passthrough_router.ts";

/**
 * Maximum amount of data that an HTTP/2 client may send before the first request can be routed, in bytes. If
 * the client sends more, the connection is closed.
 */
export const MAX_OPENING_BYTES = 128 * 1024;

const ACKNOWLEDGEMENT = encodeFrame({
  type: FrameType.Settings,
  flags: Flag.Ack,
  stream: 0,
  payload: new Uint8Array(0),
});

/**
 * Exchanges settings with an HTTP/2 client, and reads the first request head. The exchange is needed because
 * many clients send no request before it. Returns the head's fields, an empty list if the client violates
 * the protocol, or undefined if the client disconnects.
 *
 * Afterwards `source` contains the received data again, so that the data can be passed through: the preface,
 * all settings merged into one frame, and the other frames except pings.
 */
export async function readOpening(
  conn: WriteHalf,
  source: Source,
  limits: Pick<ProxyLimits, "maxStreams" | "maxHeadBytes" | "maxHeaders">,
): Promise<readonly HeaderField[] | undefined> {
  await writeAll(conn, encodeSettings([[Setting.MaxConcurrentStreams, limits.maxStreams]]));
  source.start += PREFACE.length;
  const headers = new HeaderReader(limits);
  const settings: Uint8Array[] = [];
  const others: Uint8Array[] = [];
  let bytes = 0;
  let isAcknowledged = false;
  let host: string | undefined;
  let fields: readonly HeaderField[] = [];
  while (host !== "" && (host === undefined || !isAcknowledged)) {
    const { buffer, start } = source;
    const frame = readFrame(buffer, start, source.end);
    if (!frame) {
      if (await source.fill() === 0 && source.ended) return undefined;
      continue;
    }
    const { type, flags, payload } = frame;
    source.start += HEADER_BYTES + payload.length;
    bytes += source.start - start;
    if (bytes > MAX_OPENING_BYTES) {
      throw new Http2Error(ErrorCode.EnhanceYourCalm, "too much data before the first request");
    }
    const isRequested = host !== undefined;
    if (!isWellFormed(frame, isRequested) || (settings.length === 0 && type !== FrameType.Settings)) {
      others.push(buffer.slice(start, source.start));
      host = "";
    } else if (type === FrameType.Settings) {
      if ((flags & Flag.Ack) !== 0) isAcknowledged = true;
      else {
        settings.push(payload.slice());
        await writeAll(conn, ACKNOWLEDGEMENT);
      }
    } else if (type === FrameType.Ping) {
      await writeAll(conn, encodeFrame({ ...frame, flags: Flag.Ack }));
    } else {
      others.push(buffer.slice(start, source.start));
      const block = isRequested ? undefined : blockOf(headers, frame);
      if (block === "malformed") host = "";
      else if (block) {
        fields = block.fields ?? [];
        host = authorityOf(fields);
      }
    }
  }
  const merged = { type: FrameType.Settings, flags: 0, stream: 0, payload: joinBytes(settings) };
  source.unread(joinBytes([PREFACE, ...(settings.length > 0 ? [encodeFrame(merged)] : []), ...others]));
  return host === "" ? [] : fields;
}

/**
 * Forwards the client's settings to a server after {@linkcode readOpening}. The server's acknowledgement is
 * dropped, because the proxy has already acknowledged the settings.
 */
export async function passSettings(
  source: Source,
  server: { conn: WriteHalf; source: Source },
): Promise<void> {
  const settings = readFrame(source.buffer, source.start + PREFACE.length, source.end);
  if (settings?.type !== FrameType.Settings || !isWellFormed(settings)) return;
  const end = source.start + PREFACE.length + HEADER_BYTES + settings.payload.length;
  await writeAll(server.conn, source.buffer.subarray(source.start, end));
  source.start = end;
  const others: Uint8Array[] = [];
  for (;;) {
    const { buffer, start } = server.source;
    const frame = readFrame(buffer, start, server.source.end);
    if (!frame) {
      if (await server.source.fill() === 0 && server.source.ended) return;
      continue;
    }
    server.source.start += HEADER_BYTES + frame.payload.length;
    if (frame.type === FrameType.Settings && (frame.flags & Flag.Ack) !== 0) break;
    others.push(buffer.slice(start, server.source.start));
  }
  server.source.unread(joinBytes(others));
}

/**
 * Adds a frame to the header block that it belongs to. Returns the block if it is complete, `malformed` if it is invalid, and
 * undefined otherwise.
 */
function blockOf(headers: HeaderReader, frame: Frame): HeaderBlock | "malformed" | undefined {
  try {
    return headers.takes(frame) ? headers.add(frame) : undefined;
  } catch (error) {
    if (error instanceof Http2Error) return "malformed";
    throw error;
  }
}
