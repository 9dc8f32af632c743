import { cannot, RuntimeError } from "../lib/errors.ts";
import {
  type Descriptor,
  type Document,
  INDEX_TYPES,
  isImageType,
  type Manifest,
  parseConfig,
  parseIndex,
  parseManifest,
} from "./manifest.ts";
import { type Platform, platformName, suitability } from "./platform.ts";

/** Maximum depth of nested indexes. Beyond the limit, the pull fails. */
export const MAX_INDEX_DEPTH = 4;
/** Maximum number of manifests and indexes that are read to select an image. Beyond the limit, the pull fails. */
export const MAX_DOCUMENTS = 16;

/** Reads the manifests, indexes and configurations of an image. Both methods throw `not-found`. */
export interface DocumentSource {
  document(descriptor: Descriptor): Promise<Document>;
  config(manifest: Manifest): Promise<Uint8Array>;
  /**
   * Whether this image source may contain a manifest without the manifest's blobs. Docker and containerd
   * export such manifests for the platforms that they have not pulled.
   */
  isSparse?: boolean;
}

/** Result of {@linkcode selectImage}: an image's manifest for the host's platform, and the indexes that lead to it. */
export interface SelectedImage {
  /**
   * Indexes that lead to the manifest, outermost first; `next` is the selected entry of each. Empty if the reference denotes a
   * manifest.
   */
  indexes: (Document & { next: Descriptor })[];
  manifest: Document & { parsed: Manifest };
  /** Whether an index declares the image's platform. If so, a different architecture in the image configuration is ignored. */
  isPlatformKnown: boolean;
}

/**
 * Selects the image for the host's platform from an image index.
 *
 * Tries the index entries for a suitable platform first, then the entries without a platform, then OCI
 * artifacts. Skips an entry if its content is missing, if it is not an image, or if its configuration is for
 * another platform.
 *
 * If all entries fail, throws the first error. If the index has entries only for other platforms, throws
 * `not-found` and lists these platforms.
 */
export async function selectImage(
  top: Document,
  options: { image: string; host: Platform; source: DocumentSource },
): Promise<SelectedImage> {
  return await new Selection(options).find(top, { depth: 0, isPlatformKnown: false });
}

class Selection {
  readonly #options: { image: string; host: Platform; source: DocumentSource };
  #documents = 0;

  constructor(options: { image: string; host: Platform; source: DocumentSource }) {
    this.#options = options;
  }

  async find(
    document: Document,
    place: { depth: number; isPlatformKnown: boolean },
  ): Promise<SelectedImage> {
    const { image, source } = this.#options;
    const { depth, isPlatformKnown } = place;
    if (!INDEX_TYPES.includes(document.mediaType)) {
      const parsed = parseManifest(document.bytes, image);
      if (depth > 0 && !isPlatformKnown) await this.#requireSuitable(parsed);
      else if (depth > 0 && source.isSparse) await source.config(parsed);
      return { indexes: [], manifest: { ...document, parsed }, isPlatformKnown };
    }
    if (depth >= MAX_INDEX_DEPTH) {
      throw cannot(`use image "${image}"`, "invalid", `more than ${MAX_INDEX_DEPTH} nested indexes`);
    }
    const entries = parseIndex(document.bytes, image);
    let failure: unknown;
    for (const next of this.#inOrder(entries)) {
      if (++this.#documents > MAX_DOCUMENTS) break;
      try {
        const inner = await source.document(next);
        const found = await this.find(inner, {
          depth: depth + 1,
          isPlatformKnown: isPlatformKnown || next.platform !== undefined,
        });
        return { ...found, indexes: [{ ...document, next }, ...found.indexes] };
      } catch (error) {
        if (!(error instanceof RuntimeError && (error.code === "invalid" || error.code === "not-found"))) {
          throw error;
        }
        failure ??= error;
      }
    }
    throw failure ?? this.#nothingSuits(entries);
  }

  /**
   * Returns the entries of a multi-platform image's index that may run on this machine, in order of
   * preference.
   */
  #inOrder(entries: readonly Descriptor[]): Descriptor[] {
    const rated = entries.flatMap((entry) => {
      const suits = entry.platform === undefined ? 0 : suitability(entry.platform, this.#options.host);
      if (suits === undefined) return [];
      const isArtifact = entry.artifactType !== undefined && !isImageType(entry.artifactType);
      return [{ entry, suits, isArtifact }];
    });
    return rated.sort((a, b) => {
      if (a.isArtifact !== b.isArtifact) return a.isArtifact ? 1 : -1;
      return a.suits === b.suits ? 0 : b.suits - a.suits;
    }).map(({ entry }) => entry);
  }

  async #requireSuitable(manifest: Manifest): Promise<void> {
    const { image, host, source } = this.#options;
    requireSuitable(parseConfig(await source.config(manifest), image).platform, { image, host });
  }

  #nothingSuits(entries: readonly Descriptor[]): RuntimeError {
    const { image, host } = this.#options;
    const offered = entries.flatMap(({ platform }) => platform === undefined ? [] : platformName(platform))
      .filter((name) => name !== "unknown/unknown");
    const reason = `it has no variant for ${platformName(host)}, only ${
      offered.join(", ") || "entries without a platform"
    }`;
    return cannot(`use image "${image}"`, "not-found", reason, { tag: "other-platform" });
  }
}

/** Throws `not-found` if an image for `platform` cannot run on the machine `host`. */
export function requireSuitable(platform: Platform, context: { image: string; host: Platform }): void {
  const { image, host } = context;
  if (suitability(platform, host) !== undefined) return;
  const reason = `it is for ${platformName(platform)}, this machine is ${platformName(host)}`;
  throw cannot(`use image "${image}"`, "not-found", reason, { tag: "other-platform" });
}
