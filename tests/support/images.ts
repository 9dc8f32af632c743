import { createHash } from "node:crypto";
import { gzipSync, zstdCompressSync } from "node:zlib";
import { STATIC_BUSYBOX } from "./busybox.ts";
import { type TarEntry, writeTar } from "./tar.ts";

export { concat, type TarEntry, writeTar } from "./tar.ts";

/** Compression of a layer. */
export type Compression = "gzip" | "none" | "zstd";

/** The `config` object of an image configuration. */
export interface TestImageConfig {
  Entrypoint?: string[];
  Cmd?: string[];
  Env?: string[];
  User?: string;
  WorkingDir?: string;
  StopSignal?: string;
  ExposedPorts?: Record<string, Record<never, never>>;
  Volumes?: Record<string, Record<never, never>>;
  Shell?: string[];
  /** Durations in nanoseconds. */
  Healthcheck?: { Test: string[]; Interval?: number; Timeout?: number; Retries?: number };
}

/** An OCI platform. */
export interface TestPlatform {
  os: string;
  architecture: string;
  variant?: string;
}

export interface ImageOptions {
  /** Layers from the lowest to the highest: entries by path, or the bytes of a tar. */
  layers: readonly (Readonly<Record<string, TarEntry>> | Uint8Array<ArrayBuffer>)[];
  config?: TestImageConfig;
  /** Compression of all layers, or of each; `gzip` by default. */
  compression?: Compression | readonly Compression[];
  /** This machine's platform by default. */
  platform?: TestPlatform;
  /** Format of the media types; `oci` by default. */
  format?: "oci" | "docker";
}

/** Content with its descriptor. */
export interface TestBlob {
  mediaType: string;
  digest: string;
  size: number;
  bytes: Uint8Array<ArrayBuffer>;
}

/** An image for one platform. */
export interface TestImage {
  kind: "image";
  platform: TestPlatform;
  manifest: TestBlob;
  config: TestBlob;
  layers: TestBlob[];
  /** Digests of the uncompressed layers. */
  diffIds: string[];
}

/** Images for several platforms under one digest. */
export interface TestIndex {
  kind: "index";
  manifest: TestBlob;
  images: TestImage[];
}

const TYPES = {
  oci: {
    index: "application/vnd.oci.image.index.v1+json",
    manifest: "application/vnd.oci.image.manifest.v1+json",
    config: "application/vnd.oci.image.config.v1+json",
    layer: {
      none: "application/vnd.oci.image.layer.v1.tar",
      gzip: "application/vnd.oci.image.layer.v1.tar+gzip",
      zstd: "application/vnd.oci.image.layer.v1.tar+zstd",
    },
  },
  docker: {
    index: "application/vnd.docker.distribution.manifest.list.v2+json",
    manifest: "application/vnd.docker.distribution.manifest.v2+json",
    config: "application/vnd.docker.container.image.v1+json",
    layer: {
      none: "application/vnd.docker.image.rootfs.diff.tar",
      gzip: "application/vnd.docker.image.rootfs.diff.tar.gzip",
      zstd: "application/vnd.docker.image.rootfs.diff.tar.zstd",
    },
  },
} as const;

/** The platform of this machine. */
export const HOST_PLATFORM: TestPlatform = Deno.build.arch === "aarch64"
  ? { os: "linux", architecture: "arm64", variant: "v8" }
  : { os: "linux", architecture: "amd64" };

/**
 * Builds a small image in memory; equal options yield equal digests.
 *
 * @example
 * ```ts
 * import { buildImage } from "./images.ts";
 * const image = buildImage({ layers: [{ "etc/motd": { content: "hi\n" } }], config: { Cmd: ["/bin/true"] } });
 * console.assert(image.layers.length === 1);
 * ```
 */
export function buildImage(options: ImageOptions): TestImage {
  const types = TYPES[options.format ?? "oci"];
  const platform = options.platform ?? HOST_PLATFORM;
  const tars = options.layers.map((layer) => layer instanceof Uint8Array ? layer : writeTar(layer));
  const diffIds = tars.map(digestOf);
  const layers = tars.map((tar, i) => {
    const compression = typeof options.compression === "object"
      ? options.compression[i]
      : options.compression ?? "gzip";
    return blob(types.layer[compression], compress(tar, compression));
  });
  const config = jsonBlob(types.config, {
    ...platform,
    created: "1970-01-01T00:00:00Z",
    config: options.config ?? {},
    rootfs: { type: "layers", diff_ids: diffIds },
    history: diffIds.map(() => ({ created: "1970-01-01T00:00:00Z", created_by: "test" })),
  });
  return withManifest({ platform, config, layers, diffIds }, types.manifest);
}

/** Returns an image with a new manifest; tests use it to create invalid ones. */
export function withManifest(
  image: Pick<TestImage, "platform" | "config" | "layers" | "diffIds">,
  mediaType: string = TYPES.oci.manifest,
): TestImage {
  const manifest = jsonBlob(mediaType, {
    schemaVersion: 2,
    mediaType,
    config: descriptorOf(image.config),
    layers: image.layers.map(descriptorOf),
  });
  return { kind: "image", ...image, manifest };
}

/** Creates an index of images for different platforms. */
export function buildIndex(images: readonly TestImage[], format: "oci" | "docker" = "oci"): TestIndex {
  const mediaType = TYPES[format].index;
  const manifests = images.map((image) => ({ ...descriptorOf(image.manifest), platform: image.platform }));
  return {
    kind: "index",
    manifest: jsonBlob(mediaType, { schemaVersion: 2, mediaType, manifests }),
    images: [...images],
  };
}

/** Options of {@linkcode busyboxImage}, in addition to those of {@linkcode buildImage}. */
export interface BusyboxOptions extends Partial<Omit<ImageOptions, "layers">> {
  /** Content of the page on port 8080. */
  text?: string;
  /** Additional layers on top. */
  layers?: ImageOptions["layers"];
}

/**
 * Builds a runnable image: the machine's static busybox with all applets, users root and app (1000), a
 * world-writable `/tmp`, and by default a web server on port 8080 that serves `text` and exits immediately on
 * SIGTERM.
 */
export function busyboxImage(options: BusyboxOptions = {}): TestImage {
  const { text = "Hello from a container that Hypercore runs.\n", layers = [], config, ...rest } = options;
  return buildImage({
    ...rest,
    layers: [busyboxTar ??= writeTar(busyboxFiles()), {
      "www": { dir: true },
      "www/index.html": { content: text },
    }, ...layers],
    config: {
      Cmd: ["/bin/start"],
      Env: ["PATH=/bin"],
      ExposedPorts: { "8080/tcp": {} },
      ...config,
    },
  });
}

/** Shell command for {@linkcode busyboxImage} that adds the page /cgi-bin/client, which shows the client's address. */
export const TELL_CLIENT =
  `mkdir -p /www/cgi-bin; cd /www/cgi-bin; printf '#!/bin/sh\\necho; echo $REMOTE_ADDR' >client; chmod +x client`;

let busyboxTar: Uint8Array<ArrayBuffer> | undefined;

function busyboxFiles(): Record<string, TarEntry> {
  const { stdout } = new Deno.Command(STATIC_BUSYBOX, { args: ["--list"] }).outputSync();
  const applets = new TextDecoder().decode(stdout).split("\n").filter((name) =>
    name !== "" && name !== "busybox"
  );
  return {
    "bin": { dir: true },
    "bin/busybox": { bytes: Deno.readFileSync(STATIC_BUSYBOX), mode: 0o755 },
    ...Object.fromEntries(applets.map((name) => [`bin/${name}`, { symlink: "busybox", mode: 0o777 }])),
    // Process 1 has no default signal handlers, so the shell must end the server itself.
    "bin/start": {
      mode: 0o755,
      content: "#!/bin/sh\ntrap 'kill \"$server\"; exit 0' TERM INT\n" +
        'httpd -f -p 8080 -h /www &\nserver=$!\necho "serving on port 8080"\nwait "$server"\n',
    },
    "etc": { dir: true },
    "etc/passwd": { content: "root:x:0:0:root:/root:/bin/sh\napp:x:1000:1000:app:/home/app:/bin/sh\n" },
    "etc/group": { content: "root:x:0:\napp:x:1000:\n" },
    "home": { dir: true },
    "home/app": { dir: true, uid: 1000, gid: 1000 },
    "root": { dir: true, mode: 0o700 },
    "tmp": { dir: true, mode: 0o1777 },
  };
}

/** An image or index with its name in an archive. */
export interface NamedImage {
  image: TestImage | TestIndex;
  /**
   * Full reference in the annotation `org.opencontainers.image.ref.name`; absent for an image without a name.
   */
  name?: string;
}

/** Creates the tar of an OCI image layout (image-spec, "Image Layout") with an index of the images. */
export function ociLayoutTar(images: readonly NamedImage[]): Uint8Array<ArrayBuffer> {
  const manifests = images.map(({ image, name }) => ({
    ...descriptorOf(image.manifest),
    ...(name === undefined ? {} : { annotations: { "org.opencontainers.image.ref.name": name } }),
  }));
  return writeTar({
    "blobs": { dir: true },
    "blobs/sha256": { dir: true },
    ...Object.fromEntries(
      images.flatMap(({ image }) => blobsOf(image)).map((
        blob,
      ) => [blobPath(blob.digest), { bytes: blob.bytes }]),
    ),
    "index.json": {
      content: JSON.stringify({ schemaVersion: 2, mediaType: TYPES.oci.index, manifests }),
    },
    "oci-layout": { content: JSON.stringify({ imageLayoutVersion: "1.0.0" }) },
  });
}

/**
 * Creates an archive in the older format of `docker save`: `manifest.json`, configurations and uncompressed
 * layers.
 */
export function dockerArchiveTar(
  images: readonly { image: TestImage; names: readonly string[] }[],
): Uint8Array<ArrayBuffer> {
  const files: Record<string, TarEntry> = {};
  const manifest = images.map(({ image, names }) => {
    const config = `${image.config.digest.slice(7)}.json`;
    files[config] = { bytes: image.config.bytes };
    const layers = image.layers.map((layer, i) => {
      const path = `${image.diffIds[i].slice(7)}/layer.tar`;
      files[path] = { bytes: layer.bytes };
      return path;
    });
    return { Config: config, RepoTags: names, Layers: layers };
  });
  return writeTar({ ...files, "manifest.json": { content: JSON.stringify(manifest) } });
}

/** Returns all blobs of an image or index, manifests last. */
export function blobsOf(image: TestImage | TestIndex): TestBlob[] {
  if (image.kind === "index") return [...image.images.flatMap(blobsOf), image.manifest];
  return [...image.layers, image.config, image.manifest];
}

/** Returns the path of a blob in an OCI layout. */
export function blobPath(digest: string): string {
  return `blobs/${digest.replace(":", "/")}`;
}

/** Returns the `sha256:…` digest. */
export function digestOf(bytes: Uint8Array): string {
  return `sha256:${createHash("sha256").update(bytes).digest("hex")}`;
}

/** Returns content with its descriptor. */
export function blob(mediaType: string, bytes: Uint8Array<ArrayBuffer>): TestBlob {
  return { mediaType, digest: digestOf(bytes), size: bytes.length, bytes };
}

/** Returns a JSON document with its descriptor. */
export function jsonBlob(mediaType: string, value: unknown): TestBlob {
  return blob(mediaType, new TextEncoder().encode(JSON.stringify(value)));
}

/** Compresses a layer's tar. */
export function compress(bytes: Uint8Array<ArrayBuffer>, compression: Compression): Uint8Array<ArrayBuffer> {
  if (compression === "none") return bytes;
  return new Uint8Array(compression === "gzip" ? gzipSync(bytes) : zstdCompressSync(bytes));
}

function descriptorOf({ mediaType, digest, size }: TestBlob) {
  return { mediaType, digest, size };
}

if (import.meta.main) {
  const [file, name, text] = Deno.args;
  if (file === undefined || name === undefined) {
    console.error("usage: images.ts OUT.tar NAME [TEXT]: writes an OCI layout of a web server on port 8080");
    Deno.exit(2);
  }
  const image = busyboxImage(text === undefined ? {} : { text: `${text}\n` });
  await Deno.writeFile(file, ociLayoutTar([{ name, image }]));
}
