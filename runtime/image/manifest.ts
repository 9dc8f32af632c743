import { sha256Hex } from "../lib/digests.ts";
import { cannot } from "../lib/errors.ts";
import { HOST_ARCHITECTURE, type Platform } from "./platform.ts";
import type { ImageHealthcheck } from "../contract/images.ts";

/**
 * Maximum size of a manifest or index in bytes, as the OCI distribution spec recommends. A larger one makes
 * the pull fail.
 */
export const MAX_MANIFEST_BYTES = 4 << 20;
/** Maximum size of an image configuration, in bytes. */
export const MAX_CONFIG_BYTES = 8 << 20;
/** Maximum number of layers of an image, as in Docker. Beyond the limit, the pull fails. */
export const MAX_LAYERS = 127;
/** Maximum number of entries in an image index. With more, the pull fails. */
const MAX_INDEX_ENTRIES = 1_000;
const NANOSECONDS_PER_MS = 1_000_000;

/** Media types of image indexes in OCI and Docker formats. */
export const INDEX_TYPES: readonly string[] = [
  "application/vnd.oci.image.index.v1+json",
  "application/vnd.docker.distribution.manifest.list.v2+json",
];
/** Media types of manifests in OCI and Docker formats. */
export const MANIFEST_TYPES: readonly string[] = [
  "application/vnd.oci.image.manifest.v1+json",
  "application/vnd.docker.distribution.manifest.v2+json",
];
/** Matches the media types of layers in OCI and Docker formats, including non-distributable ones. */
const LAYER_TYPE = new RegExp(
  "^application/vnd\\.(?:oci\\.image\\.layer\\.(?:nondistributable\\.)?v1\\.tar(?:\\+(?:gzip|zstd))?" +
    "|docker\\.image\\.rootfs\\.(?:foreign\\.)?diff\\.tar(?:\\.(?:gzip|zstd))?)$",
);
/**
 * Media types of image configurations in OCI and Docker formats, and the wrong types that old registries return for configurations.
 */
const CONFIG_TYPES: ReadonlySet<string> = new Set([
  "application/vnd.oci.image.config.v1+json",
  "application/vnd.docker.container.image.v1+json",
  "application/octet-stream",
  "application/json",
  "text/html",
  "",
]);

/** A content descriptor of the OCI image spec. */
export interface Descriptor {
  mediaType: string;
  digest: string;
  size: number;
  platform?: Platform;
  annotations?: Readonly<Record<string, string>>;
  /**
   * Type of the artifact that the manifest describes. For a container image, it is absent or the media type of the image
   * configuration.
   */
  artifactType?: string;
}

/** A manifest or index as received. `digest` is the digest of `bytes`. */
export interface Document {
  bytes: Uint8Array;
  digest: string;
  mediaType: string;
}

export interface Manifest {
  config: Descriptor;
  layers: Descriptor[];
}

/** An image's defaults for its containers: fields of the `config` object in the OCI image configuration. */
export interface ImageConfig {
  readonly User?: string;
  readonly Env?: readonly string[] | null;
  readonly Entrypoint?: readonly string[] | null;
  readonly Cmd?: readonly string[] | null;
  readonly WorkingDir?: string;
  readonly StopSignal?: string;
  /** Volumes that the image declares. The keys are their mount paths. */
  readonly Volumes?: Readonly<Record<string, unknown>>;
  readonly ExposedPorts?: Readonly<Record<string, unknown>>;
  readonly Healthcheck?: ImageHealthcheck;
}

/** A parsed image configuration, with only the fields that are used. */
export interface ConfigFile {
  platform: Platform;
  diffIds: string[];
  config: ImageConfig;
}

/** Returns the digest of content, `sha256:<hex>`. */
export function digestOf(bytes: Uint8Array): string {
  return `sha256:${sha256Hex(bytes)}`;
}

/** Reports whether an `artifactType` denotes a container image. */
export function isImageType(artifactType: string): boolean {
  return CONFIG_TYPES.has(artifactType);
}

/** Parses an OCI image index, and returns the descriptors of its manifests. Throws `invalid`. */
export function parseIndex(bytes: Uint8Array, image: string): Descriptor[] {
  const object = parseJson(bytes, `index of image "${image}"`);
  const entries = array(object.manifests, `index of image "${image}"`, "manifests");
  if (entries.length > MAX_INDEX_ENTRIES) {
    bad(`index of image "${image}"`, `more than ${MAX_INDEX_ENTRIES} entries`);
  }
  return entries.map((entry) => descriptor(entry, `index of image "${image}"`));
}

/** Parses a manifest. Throws `invalid`, also for unsupported types of layers. */
export function parseManifest(bytes: Uint8Array, image: string): Manifest {
  const what = `manifest of image "${image}"`;
  const object = parseJson(bytes, what);
  if (object.schemaVersion !== 2) bad(what, `schema version ${object.schemaVersion} is not supported`);
  const config = descriptor(object.config, what);
  if (!CONFIG_TYPES.has(config.mediaType)) {
    bad(what, `it is not a container image but a "${config.mediaType}"`);
  }
  if (config.size > MAX_CONFIG_BYTES) bad(what, `its configuration is larger than ${MAX_CONFIG_BYTES} bytes`);
  const layers = array(object.layers, what, "layers").map((layer) => descriptor(layer, what));
  if (layers.length > MAX_LAYERS) bad(what, `more than ${MAX_LAYERS} layers`);
  for (const layer of layers) {
    if (!LAYER_TYPE.test(layer.mediaType)) {
      bad(what, `layers of type "${layer.mediaType}" cannot be unpacked`);
    }
  }
  return { config, layers };
}

/**
 * Returns the layers of a manifest. Unlike {@linkcode parseManifest}, accepts manifests of any artifact, such as a signature.
 * Throws `invalid`.
 */
export function parseLayers(bytes: Uint8Array, image: string): Descriptor[] {
  const what = `signatures of image "${image}"`;
  return array(parseJson(bytes, what).layers, what, "layers").map((layer) => descriptor(layer, what));
}

/** Parses an image configuration. Throws `invalid`. */
export function parseConfig(bytes: Uint8Array, image: string): ConfigFile {
  const what = `configuration of image "${image}"`;
  const object = parseJson(bytes, what);
  const rootfs = object.rootfs as { diff_ids?: unknown } | undefined;
  const diffIds = array(rootfs?.diff_ids, what, "rootfs.diff_ids");
  for (const id of diffIds) {
    if (typeof id !== "string" || !isDigest(id)) bad(what, "a diff id is not a sha256 digest");
  }
  return {
    platform: {
      os: text(object.os) ?? "linux",
      architecture: text(object.architecture) ?? HOST_ARCHITECTURE,
      variant: text(object.variant),
    },
    diffIds: diffIds as string[],
    config: containerConfig(object.config, what),
  };
}

/**
 * Returns the chain ids of a list of layers, lowest first (image spec, "Layer ChainID"). They name the
 * layers' snapshots.
 */
export function chainIds(diffIds: readonly string[]): string[] {
  const chain: string[] = [];
  for (const diffId of diffIds) {
    const parent = chain.at(-1);
    chain.push(parent === undefined ? diffId : digestOf(new TextEncoder().encode(`${parent} ${diffId}`)));
  }
  return chain;
}

export function isDigest(text: string): boolean {
  return /^sha256:[0-9a-f]{64}$/.test(text);
}

/**
 * Returns the media type of a manifest or index: the type in the document or, if the document has none, `transportType`, which the
 * registry or the referring index declares. If the resulting type is unknown, derives it from the document's other fields. Throws
 * `invalid` if that fails.
 */
export function manifestType(bytes: Uint8Array, transportType: string, image: string): string {
  const object = parseJson(bytes, `manifest of image "${image}"`);
  if (object.manifests !== undefined && (object.layers !== undefined || object.config !== undefined)) {
    return bad(`manifest of image "${image}"`, "it is both an index and a manifest");
  }
  const type = text(object.mediaType) ?? transportType.split(";")[0].trim();
  if (INDEX_TYPES.includes(type) || MANIFEST_TYPES.includes(type)) return type;
  if (Array.isArray(object.manifests)) return INDEX_TYPES[0];
  if (Array.isArray(object.layers) && object.schemaVersion === 2) return MANIFEST_TYPES[0];
  return bad(`manifest of image "${image}"`, `type "${type}" is not supported`);
}

function containerConfig(value: unknown, what: string): ImageConfig {
  if (value === undefined || value === null) return {};
  if (typeof value !== "object") return bad(what, "config is not an object");
  const object = value as Record<string, unknown>;
  return {
    User: text(object.User),
    Env: strings(object.Env, what, "config.Env"),
    Entrypoint: command(object.Entrypoint, what, "config.Entrypoint"),
    Cmd: command(object.Cmd, what, "config.Cmd"),
    WorkingDir: text(object.WorkingDir),
    StopSignal: text(object.StopSignal),
    Volumes: typeof object.Volumes === "object" ? { ...object.Volumes } : undefined,
    ...typeof object.ExposedPorts === "object" && { ExposedPorts: { ...object.ExposedPorts } },
    Healthcheck: healthcheck(object, what),
  };
}

/** Parses `HEALTHCHECK`, Docker's extension of the image specification; its durations are nanoseconds. */
function healthcheck(config: Record<string, unknown>, what: string): ImageHealthcheck | undefined {
  const { Healthcheck: value, Shell } = config;
  if (value === undefined || value === null) return undefined;
  if (typeof value !== "object") return bad(what, "config.Healthcheck is not an object");
  const fields = value as Record<string, unknown>;
  const [kind, ...rest] = strings(fields.Test, what, "config.Healthcheck.Test") ?? [];
  const shell = strings(Shell, what, "config.Shell") ?? ["/bin/sh", "-c"];
  const args = kind === "CMD-SHELL" ? [...shell, ...rest] : kind === "CMD" ? rest : [];
  if (rest.length === 0 || args.length === 0) return undefined;
  const positive = (name: string, unit: number) => {
    const number = fields[name];
    return typeof number === "number" && number > 0 ? Math.ceil(number / unit) : undefined;
  };
  return {
    args,
    intervalMs: positive("Interval", NANOSECONDS_PER_MS),
    timeoutMs: positive("Timeout", NANOSECONDS_PER_MS),
    startPeriodMs: positive("StartPeriod", NANOSECONDS_PER_MS),
    startIntervalMs: positive("StartInterval", NANOSECONDS_PER_MS),
    retries: positive("Retries", 1),
  };
}

/**
 * Parses a content descriptor. Drops the `urls` of non-distributable layers, because anyone who can push a
 * manifest controls these URLs.
 */
function descriptor(value: unknown, what: string): Descriptor {
  if (typeof value !== "object" || value === null) return bad(what, "a descriptor is not an object");
  const { mediaType = "", digest, size, platform, annotations, artifactType } = value as Record<
    string,
    unknown
  >;
  if (typeof mediaType !== "string") return bad(what, "a media type is not a string");
  if (typeof digest !== "string" || !isDigest(digest)) {
    return bad(what, "a digest is not sha256 and 64 hex digits");
  }
  if (typeof size !== "number" || !Number.isSafeInteger(size) || size < 0) {
    return bad(what, "a size is not a byte count");
  }
  const { os, architecture, variant } = (platform ?? {}) as Record<string, unknown>;
  return {
    mediaType,
    digest,
    size,
    // Some builders write an empty platform instead of omitting it.
    ...(text(os) !== undefined && text(architecture) !== undefined
      ? { platform: { os: text(os)!, architecture: text(architecture)!, variant: text(variant) } }
      : {}),
    ...(typeof annotations === "object" && annotations !== null
      ? { annotations: annotations as Record<string, string> }
      : {}),
    ...(text(artifactType) !== undefined && { artifactType: text(artifactType) }),
  };
}

function parseJson(bytes: Uint8Array, what: string): Record<string, unknown> {
  let value: unknown;
  try {
    value = JSON.parse(new TextDecoder("utf-8", { fatal: true }).decode(bytes));
  } catch (cause) {
    throw cannot(`read the ${what}`, "invalid", "it is not JSON", { cause });
  }
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    return bad(what, "it is not a JSON object");
  }
  return value as Record<string, unknown>;
}

function array(value: unknown, what: string, field: string): unknown[] {
  return Array.isArray(value) ? value : bad(what, `${field} is not a list`);
}

function strings(value: unknown, what: string, field: string): string[] | undefined {
  if (value === undefined || value === null) return undefined;
  const list = array(value, what, field);
  if (list.some((item) => typeof item !== "string")) return bad(what, `${field} is not a list of strings`);
  return list as string[];
}

/** Parses a command; like Docker, accepts a string instead of a list with one element. */
function command(value: unknown, what: string, field: string): string[] | undefined {
  if (typeof value === "string") return value === "" ? undefined : [value];
  return strings(value, what, field);
}

function text(value: unknown): string | undefined {
  return typeof value === "string" && value !== "" ? value : undefined;
}

function bad(what: string, reason: string): never {
  throw cannot(`read the ${what}`, "invalid", reason);
}
