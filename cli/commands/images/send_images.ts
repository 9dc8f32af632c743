import { type Image, ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { type Api, apiError, CALL_TIMEOUT_MS } from "../../client/mod.ts";
import { missingBlobs } from "./missing_blobs.ts";
import { savedImage } from "./saved_image.ts";
import type { Interrupt } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { ProgressView } from "../../output/progress.ts";
import { formatBytes } from "../../output/mod.ts";

/** Maximum size of an archive chunk in an upload, bytes. */
export const LOAD_CHUNK_BYTES = 1 << 20;
/** Minimum interval between progress updates, in milliseconds. */
const REDRAW_MS = 100;

/** Options of {@linkcode sendImages}. */
export interface SendOptions {
  api: Api;
  interrupt: Interrupt;
  io: Io;
  /** Prefix of error messages. */
  action: string;
  name?: string;
  /** Size of the archive, bytes, if known. */
  size?: number;
}

/** Sends an image archive to the agent, and shows the progress. Returns the loaded images. Throws CommandError. */
export async function sendImages(source: AsyncIterable<Uint8Array>, options: SendOptions): Promise<Image[]> {
  const { api, interrupt, io, action, name, size } = options;
  const view = new ProgressView(io);
  const sent = watched(chunks(source, name), { view, size });
  const { images } = await api.client(ImageService).load(sent, { signal: interrupt.signal, timeoutMs: 0 })
    .catch((error) => {
      throw interrupt.error(action, () => apiError(action, api, error));
    })
    .finally(() => view.clear());
  return images;
}

/**
 * Uploads an image to the agent, without the layers that a node of the cluster already has. Reads the image from `archive` if
 * given, otherwise from a container engine on this machine. Throws CommandError.
 */
export async function pushImage(
  name: string,
  { archive, ...options }: Omit<SendOptions, "action" | "name"> & { archive?: AsyncIterable<Uint8Array> },
): Promise<Image[]> {
  const { signal } = options.interrupt;
  const has = async (digest: string) => {
    const call = { signal, timeoutMs: CALL_TIMEOUT_MS };
    return (await options.api.client(ImageService).findBlobs({ digests: [digest] }, call)).digests.includes(
      digest,
    );
  };
  const source = missingBlobs(archive ?? savedImage(name, signal), { has, signal });
  return await sendImages(source, { ...options, name, action: `Cannot push "${name}"` });
}

async function* chunks(source: AsyncIterable<Uint8Array>, name: string | undefined) {
  if (name !== undefined) yield { name };
  for await (const data of source) {
    for (let at = 0; at < data.length; at += LOAD_CHUNK_BYTES) {
      yield { data: data.subarray(at, at + LOAD_CHUNK_BYTES) };
    }
  }
}

/**
 * Forwards the messages of an upload, and shows how much has been sent. Because of backpressure, this is close to what the agent
 * has received.
 */
async function* watched<T extends { data?: Uint8Array }>(
  messages: AsyncIterable<T>,
  { view, size }: { view: ProgressView; size?: number },
): AsyncGenerator<T> {
  const total = size === undefined ? "" : ` / ${formatBytes(size)}`;
  let bytes = 0;
  let shownMs = -Infinity;
  for await (const message of messages) {
    yield message;
    if (message.data === undefined) continue;
    bytes += message.data.length;
    const nowMs = performance.now();
    if (nowMs - shownMs < REDRAW_MS) continue;
    shownMs = nowMs;
    await view.step(`reading ${formatBytes(bytes)}${total}`);
  }
  await view.step("unpacking");
}
