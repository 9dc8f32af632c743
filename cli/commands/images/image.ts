import { apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { printDone } from "../../output/done.ts";
import { imageJson } from "../../output/json.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { orUsageError, parseImageRef } from "../../parse/values.ts";
import { ProgressView } from "../../output/progress.ts";
import { pushImage, sendImages } from "./send_images.ts";
import { type Image, ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { inLargeChunks } from "../../../runtime/lib/chunks.ts";

type ImageOptions = ClientOptions & { json?: true };

/** Runs `hypercore image pull REF`. */
export async function imagePull(given: string, options: ImageOptions, io: Io): Promise<void> {
  const imageRef = requireRef(given);
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const view = new ProgressView(io);
  let image: Image | undefined;
  try {
    for await (const { event } of api.client(ImageService).pull({ imageRef }, interrupt.callOptions)) {
      if (event.case === "progress") await view.update(event.value);
      if (event.case === "image") image = event.value;
    }
  } catch (error) {
    const action = `Cannot pull "${imageRef}"`;
    throw interrupt.error(action, () => apiError(action, api, error));
  } finally {
    await view.clear();
  }
  if (image === undefined) {
    throw new CommandError(`Cannot pull "${imageRef}": the agent's response contains no image`);
  }
  await io.out(options.json ? `${JSON.stringify(imageJson(image))}\n` : `${image.name} ${image.digest}\n`);
}

/** Runs `hypercore image load [FILE]`. Loads images from an archive, by default from standard input. */
export async function imageLoad(
  file: string | undefined,
  options: ImageOptions & { name?: string },
  io: Io,
): Promise<number> {
  if (file === undefined && io.stdinIsTerminal) {
    throw new UsageError("which archive? Give a file, or one on standard input");
  }
  const name = options.name === undefined ? undefined : requireRef(options.name);
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const { source, size } = file === undefined ? { source: io.stdin() } : await openArchive(file);
  const action = `Cannot load "${file ?? "standard input"}"`;
  return await printImages(await sendImages(source, { action, api, interrupt, io, name, size }), options, io);
}

/**
 * Runs `hypercore image push REF`. Sends an image from docker, podman, buildah or an OCI archive to the agent. Skips layers that a
 * node of the cluster already has.
 */
export async function imagePush(
  given: string,
  options: ImageOptions & { archive?: string },
  io: Io,
): Promise<number> {
  const name = requireRef(given);
  const api = connectApi(options, io);
  using interrupt = untilInterrupted(io);
  const archive = options.archive === undefined ? undefined : (await openArchive(options.archive)).source;
  return await printImages(await pushImage(name, { api, interrupt, io, archive }), options, io);
}

async function printImages(images: readonly Image[], { json }: ImageOptions, io: Io): Promise<number> {
  await io.out(
    json
      ? `${JSON.stringify(images.map(imageJson))}\n`
      : images.map((image) => `${image.name} ${image.digest}\n`).join(""),
  );
  await printDone(`Uploaded ${images.length === 1 ? "1 image" : `${images.length} images`}.`, io, { json });
  return exitCode.ok;
}

/** Runs `hypercore image rm REF`. */
export async function imageRemove(given: string, options: ImageOptions, io: Io): Promise<void> {
  const imageRef = requireRef(given);
  const api = connectApi(options, io);
  await api.client(ImageService).removeImage({ imageRef }, { timeoutMs: 0 }).catch(
    api.failure(`Cannot remove "${imageRef}"`),
  );
  await io.out(options.json ? `${JSON.stringify({ removed: imageRef })}\n` : `${imageRef}\n`);
  await printDone(`Removed the image ${imageRef}.`, io, options);
}

function requireRef(given: string): string {
  return orUsageError(() => parseImageRef(given));
}

async function openArchive(file: string): Promise<{ source: AsyncIterable<Uint8Array>; size?: number }> {
  try {
    const opened = await Deno.open(file);
    const { isDirectory, isFile, size } = await opened.stat();
    if (isDirectory) {
      opened.close();
      throw new Error("it is a directory (make a tar of it)");
    }
    return { source: inLargeChunks(opened.readable, { fills: true }), ...(isFile && { size }) };
  } catch (error) {
    throw new CommandError(`Cannot load "${file}": ${(error as Error).message}`, exitCode.failed, {
      cause: error,
    });
  }
}
