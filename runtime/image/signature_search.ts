import { Buffer } from "node:buffer";
import { RuntimeError } from "../lib/errors.ts";
import { type Descriptor, parseIndex, parseLayers } from "./manifest.ts";
import type { Endpoint } from "./endpoints.ts";
import type { Reference } from "./reference.ts";
import type { FetchedManifest, RegistryClient } from "./registry.ts";
import { bundledSignatures, type ImageSignature, SIGN_PREDICATE } from "./signature.ts";

/** Maximum number of manifests and blobs that are read to find an image's signatures. */
export const MAX_SIGNATURE_DOCUMENTS = 128;
/** Maximum size of a signature's blob, in bytes. Larger blobs are skipped, because they are attestations. */
export const MAX_SIGNATURE_BYTES = 65_536;

const SIMPLE_SIGNING = "application/vnd.dev.cosign.simplesigning.v1+json";
const SIGNATURE_ANNOTATION = "dev.cosignproject.cosign/signature";
const BUNDLE_TYPE = /^application\/vnd\.dev\.sigstore\.bundle\b/;
/**
 * Matches the artifact types of referrers that may be signatures. cosign up to 3.0 writes `application/vnd.oci.empty.v1+json`
 * instead of the bundle's type, `application/vnd.dev.sigstore.bundle.v0.3+json`.
 */
const SIGNATURE_TYPE = /^$|^application\/vnd\.(?:dev\.sigstore\.bundle|dev\.cosign|oci\.empty)\b/;

/** Annotation with the predicate type of a bundle. Not all lists of referrers contain it. */
const PREDICATE_ANNOTATION = "dev.sigstore.bundle.predicateType";

/**
 * Error codes that are treated as "no signature". They mean that a document is missing or damaged, or that the registry does not
 * support referrers.
 */
const ABSENT: readonly RuntimeError["code"][] = ["not-found", "invalid", "failed", "unauthenticated"];

/** Image for which {@linkcode findSignatures} searches signatures. */
export interface SignedImage {
  reference: Reference;
  /** Digest of the index or manifest. */
  digest: string;
}

/** The methods of a registry client that {@linkcode findSignatures} uses. */
export type SignatureSource = Pick<RegistryClient, "manifest" | "referrers" | "blob">;

/**
 * Yields the unverified signatures of an image from these sources, in this order:
 *
 * - cosign's tag `sha256-….sig`
 * - the image's referrers (OCI 1.1) from the registry's referrers API or, if it returns none, from the fallback tag `sha256-…`
 *
 * Throws `unavailable` if the registry does not respond.
 */
export async function* findSignatures(
  source: SignatureSource,
  image: SignedImage,
  signal?: AbortSignal,
): AsyncIterable<ImageSignature> {
  const { reference, digest } = image;
  const search = new Search(source, reference, signal);
  const tag = digest.replace(":", "-");
  yield* search.signaturesIn(`${tag}.sig`);
  let isListed = false;
  let page: string | undefined;
  do {
    const list = await search.referrers(() => source.referrers(reference, digest, { page, signal }));
    isListed ||= list.digests.length > 0;
    for (const each of list.digests) yield* search.signaturesIn(each);
    page = list.nextPage;
  } while (page !== undefined);
  if (isListed) return;
  const { digests } = await search.referrers(() => source.manifest(reference, tag, { signal }));
  for (const each of digests) yield* search.signaturesIn(each);
}

/** Search for the signatures of one image, with a limited number of requests. */
class Search {
  readonly #source: SignatureSource;
  readonly #reference: Reference;
  readonly #signal: AbortSignal | undefined;
  #documents = 0;

  constructor(source: SignatureSource, reference: Reference, signal: AbortSignal | undefined) {
    this.#source = source;
    this.#reference = reference;
    this.#signal = signal;
  }

  /** Fetches a page of referrers. Returns the digests of those that may be signatures. */
  async referrers(
    fetch: () => Promise<FetchedManifest>,
  ): Promise<{ digests: string[]; nextPage?: string }> {
    const list = await this.#read(async () => {
      const { bytes, nextPage } = await fetch();
      const entries = parseIndex(bytes, this.#reference.name);
      return { digests: entries.filter(mayBeSignature).map(({ digest }) => digest), nextPage };
    });
    return list ?? { digests: [] };
  }

  /** Yields the signatures in the manifest with the tag or digest `target`. */
  async *signaturesIn(target: string): AsyncIterable<ImageSignature> {
    const manifest = await this.#read(async () => {
      const { bytes, endpoint } = await this.#source.manifest(this.#reference, target, {
        signal: this.#signal,
      });
      return { layers: parseLayers(bytes, this.#reference.name), endpoint };
    });
    for (const layer of manifest?.layers ?? []) {
      const { mediaType, size, annotations = {} } = layer;
      const signature: unknown = annotations[SIGNATURE_ANNOTATION];
      const isSimple = mediaType === SIMPLE_SIGNING && typeof signature === "string";
      if (!isSimple && !BUNDLE_TYPE.test(mediaType) || size > MAX_SIGNATURE_BYTES) continue;
      const bytes = await this.#read(() => this.#blob(layer, manifest!.endpoint));
      if (bytes === undefined) continue;
      if (isSimple) yield { payload: bytes, signature: Buffer.from(signature, "base64") };
      else yield* bundledSignatures(bytes);
    }
  }

  async #blob(descriptor: Descriptor, endpoint: Endpoint): Promise<Uint8Array> {
    const chunks = this.#source.blob(this.#reference, descriptor, {
      endpoint,
      offset: 0,
      signal: this.#signal,
    });
    return Buffer.concat(await Array.fromAsync(chunks));
  }

  /**
   * Calls `work` to fetch a document. Returns undefined if the document is missing or damaged, or if
   * {@linkcode MAX_SIGNATURE_DOCUMENTS} documents have already been requested.
   */
  async #read<T>(work: () => Promise<T>): Promise<T | undefined> {
    if (++this.#documents > MAX_SIGNATURE_DOCUMENTS) return undefined;
    try {
      return await work();
    } catch (error) {
      if (error instanceof RuntimeError && ABSENT.includes(error.code)) return undefined;
      throw error;
    }
  }
}

/** Reports whether an entry of a list of referrers may be a signature, and not an attestation. */
function mayBeSignature({ artifactType = "", annotations = {} }: Descriptor): boolean {
  const { [PREDICATE_ANNOTATION]: predicate = SIGN_PREDICATE } = annotations;
  return SIGNATURE_TYPE.test(artifactType) && predicate === SIGN_PREDICATE;
}
