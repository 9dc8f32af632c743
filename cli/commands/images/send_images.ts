import { once } from "node:events";
// @ts-types="@types/tar-stream"
import { pack } from "tar-stream";
import { type Image, ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { readArchive } from "../../../runtime/image/archive.ts";
import { CHUNK_BYTES, inLargeChunks } from "../../../runtime/lib/chunks.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { openPath } from "../../../runtime/trees/resolved_paths.ts";
import type { Api } from "../../client/mod.ts";
import { CommandError } from "../../exit.ts";
import { pack as packDirectory } from "../../file_transfer/pack.ts";
import type { Interrupt } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { formatBytes, printable } from "../../output/mod.ts";
import { ProgressView } from "../../output/progress.ts";

/** Minimum interval between progress updates, in milliseconds. */
const REDRAW_MS = 100;

export interface SendOptions {
  api: Api;
  interrupt: Interrupt;
  io: Io;
  /** Prefix of error messages. */
  action: string;
  name?: string;
  /** Size of the archive in bytes, if known. */
  size?: number;
}

/** Sends an image archive to the agent, and shows the progress. Returns the loaded images. Throws CommandError. */
export async function sendImages(source: AsyncIterable<Uint8Array>, options: SendOptions): Promise<Image[]> {
  const { api, interrupt, io, action, name, size } = options;
  const view = new ProgressView(io);
  const sent = watched(chunks(source, name), { view, size });
  const { images } = await api.client(ImageService).load(sent, interrupt.callOptions)
    .catch(api.failure(action, interrupt))
    .finally(() => view.clear());
  return images;
}

/**
 * Uploads an image to the agent, without the layers that a node of the cluster already has. Reads the image from `archive` if
 * given, otherwise from a container engine on this machine. Throws CommandError.
 */
export async function pushImage(
  name: string,
  { api, interrupt, io, archive }: Pick<SendOptions, "api" | "interrupt" | "io"> & {
    archive?: AsyncIterable<Uint8Array>;
  },
): Promise<Image[]> {
  const { signal } = interrupt;
  const has = async (digest: string) => {
    const { digests } = await api.client(ImageService).findBlobs({ digests: [digest] }, { signal });
    return digests.includes(digest);
  };
  const source = missingBlobs(archive ?? savedImage(name, signal), { has, signal });
  return await sendImages(source, { api, interrupt, io, name, action: `Cannot push "${name}"` });
}

async function* chunks(source: AsyncIterable<Uint8Array>, name: string | undefined) {
  if (name !== undefined) yield { name };
  for await (const data of source) {
    for (let at = 0; at < data.length; at += CHUNK_BYTES) {
      yield { data: data.subarray(at, at + CHUNK_BYTES) };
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

/**
 * Minimum size of a blob that may be omitted from an upload, in bytes. Smaller blobs are always sent, because
 * that is cheaper than asking whether the receiver has them.
 */
const MIN_BLOB_BYTES = 64 << 10;

export interface MissingBlobsOptions {
  /** Reports whether the node that receives the image archive already has a blob. */
  has: (digest: string) => Promise<boolean>;
  signal: AbortSignal;
}

/**
 * Yields an image archive without the large blobs that the receiver already has. Finds blobs by their path in an OCI layout,
 * `blobs/sha256/…`; archives in other formats remain complete. Throws RuntimeError for an invalid archive.
 */
export async function* missingBlobs(
  archive: AsyncIterable<Uint8Array>,
  options: MissingBlobsOptions,
): AsyncGenerator<Uint8Array> {
  const output = pack();
  const writing = copy(archive, output, options).then(
    () => output.finalize(),
    (error) => output.destroy(error),
  );
  try {
    yield* output as unknown as AsyncIterable<Uint8Array>;
  } finally {
    output.destroy();
    await writing;
  }
}

async function copy(
  archive: AsyncIterable<Uint8Array>,
  output: ReturnType<typeof pack>,
  { has, signal }: MissingBlobsOptions,
): Promise<void> {
  for await (const entry of readArchive(archive, signal)) {
    if (entry.kind === "link") {
      output.entry({ name: entry.path, type: "link", linkname: entry.target });
      continue;
    }
    const { path: name, size } = entry;
    const hex = /^blobs\/sha256\/([0-9a-f]{64})$/.exec(name)?.[1];
    if (hex !== undefined && size >= MIN_BLOB_BYTES && await has(`sha256:${hex}`)) continue;
    const target = output.entry({ name, size });
    for await (const chunk of entry.data) {
      if (!target.write(chunk)) await once(target, "drain", { signal });
    }
    target.end();
  }
}

/**
 * Yields the archive of a local image. Exports it with the first of docker, podman and buildah that has the image. If none has it,
 * throws CommandError with a reason for each program.
 */
export async function* savedImage(ref: string, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  const byDocker = yield* output("docker", ["image", "save", ref], signal);
  if (byDocker === undefined) return;
  const reasons = [`docker: ${byDocker}`];
  const dir = await Deno.makeTempDir({ prefix: "hypercore-image-" });
  try {
    // Use the docker-dir format. It keeps the image's health check, which OCI archives drop, and the layer
    // digests, which Docker archives change.
    const save = ["image", "save", "--quiet", "--compress", "--format=docker-dir"];
    const exports = {
      podman: [...save, `--output=${dir}/podman`, ref],
      buildah: ["push", "--quiet", ref, `dir:${dir}/buildah`],
    };
    for (const [program, args] of Object.entries(exports)) {
      const reason = yield* output(program, args, signal);
      if (reason === undefined) {
        await arrange(`${dir}/${program}`);
        using layout = openPath({ realPath: await Deno.realPath(`${dir}/${program}`) });
        return yield* packDirectory(layout, { name: ".", keepsOwners: false, signal });
      }
      reasons.push(`${program}: ${reason}`);
    }
    throw new CommandError(`Cannot push "${ref}": ${reasons.join("; ")}`);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

/** Converts an image in podman's directory format, a manifest beside files that are named after their digests, to an OCI layout. */
async function arrange(dir: string): Promise<void> {
  const blobs = `${dir}/blobs/sha256`;
  const names = Array.from(Deno.readDirSync(dir), ({ name }) => name);
  await Deno.mkdir(blobs, { recursive: true });
  for (const name of names) {
    if (/^[0-9a-f]{64}$/.test(name)) await Deno.rename(`${dir}/${name}`, `${blobs}/${name}`);
  }
  const manifest = await Deno.readFile(`${dir}/manifest.json`);
  const hex = sha256Hex(manifest);
  await Deno.rename(`${dir}/manifest.json`, `${blobs}/${hex}`);
  const { mediaType } = JSON.parse(new TextDecoder().decode(manifest));
  const manifests = [{ mediaType, digest: `sha256:${hex}`, size: manifest.length }];
  await Deno.writeTextFile(`${dir}/index.json`, JSON.stringify({ schemaVersion: 2, manifests }));
}

/**
 * Runs a program and yields its output. If the program fails before any output, returns the reason, so that the caller can try
 * another program. Throws CommandError if it fails later.
 */
async function* output(
  program: string,
  args: string[],
  signal: AbortSignal,
): AsyncGenerator<Uint8Array, string | undefined> {
  let child;
  try {
    child = new Deno.Command(program, { args, stdin: "null", stdout: "piped", stderr: "piped", signal })
      .spawn();
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "not installed";
    throw error;
  }
  const errors = new Response(child.stderr).text();
  let hasOutput = false;
  for await (const chunk of inLargeChunks(child.stdout, { fills: true })) {
    hasOutput = true;
    yield chunk;
  }
  const { code } = await child.status;
  if (code === 0) return undefined;
  const reason = printable((await errors).trim().split("\n").at(-1)!) || `exited with code ${code}`;
  if (hasOutput) throw new CommandError(`Cannot push the image: ${program}: ${reason}`);
  return reason;
}
