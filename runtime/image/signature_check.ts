import { Buffer } from "node:buffer";
import type { KeyObject } from "node:crypto";
import type { ContainerdClient } from "../containerd/client.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { AbortScope } from "../lib/async.ts";
import { sha256Hex } from "../lib/digests.ts";
import { reasonOf, RuntimeError } from "../lib/errors.ts";
import type { Endpoint } from "./endpoints.ts";
import { type Descriptor, parseIndex, parseLayers } from "./manifest.ts";
import { type Reference, repositoryOf } from "./reference.ts";
import type { FetchedManifest, RegistryClient } from "./registry.ts";
import {
  approvedDigests,
  bundledSignatures,
  type ImageSignature,
  isSignedBy,
  parsePublicKey,
  SIGN_PREDICATE,
} from "./signature.ts";
import type { SignatureRule } from "../contract/images.ts";

/** Timeout for finding an image's signatures in the registry, in milliseconds. */
const SIGNATURE_TIMEOUT_MS = 60_000;
/** Prefix of the containerd labels that cache an image's valid signatures, one per repository and key. */
const LABEL = "hypercore.engine/signature.";
/**
 * Maximum size of a cached signature, in bytes. containerd limits a label to 4,096 bytes including the
 * label's name.
 */
const MAX_KEPT_BYTES = 4_000;

/** Context of {@linkcode checkSignatures}. */
export interface SignatureCheckOptions {
  client: { content: Pick<ContainerdClient["content"], "info"> };
  registry: SignatureSource;
  signal?: AbortSignal;
}

/**
 * Checks an image's signatures against each signature rule. Looks at the signatures cached on this node
 * first, then asks the registry. Passes the result to the rule's `judge` callback, which throws to refuse the
 * image.
 *
 * Returns containerd labels that hold the valid signatures found in the registry. To cache these signatures,
 * the caller must add the labels to the image's content.
 */
export async function checkSignatures(
  image: SignedImage,
  rules: readonly SignatureRule[],
  options: SignatureCheckOptions,
): Promise<Record<string, string>> {
  const searches = rules.map((rule) => new SignerSearch(rule, image.digest));
  for (const signature of await keptSignatures(image, options)) {
    for (const search of searches) search.add(signature);
  }
  const labels: Record<string, string> = {};
  const failure = await ask(image, searches, { ...options, labels });
  for (const { rule, signer, reason } of searches) {
    rule.judge({
      image: image.reference.name,
      digest: image.digest,
      ...(signer === undefined
        ? { reason: failure ?? reason, isUnknown: failure !== undefined }
        : { key: signer.name }),
    });
  }
  return labels;
}

/**
 * Searches the registry for signatures of the image until each of `searches` has found a valid one. Returns
 * the reason if the search fails, otherwise undefined.
 */
async function ask(
  image: SignedImage,
  searches: readonly SignerSearch[],
  { registry, signal, labels }: SignatureCheckOptions & { labels: Record<string, string> },
): Promise<string | undefined> {
  const isDone = () => searches.every(({ signer }) => signer !== undefined);
  if (isDone()) return undefined;
  using deadline = new AbortScope([], { timeoutMs: SIGNATURE_TIMEOUT_MS });
  const ending = signal === undefined ? deadline.signal : AbortSignal.any([signal, deadline.signal]);
  try {
    for await (const signature of findSignatures(registry, image, ending)) {
      const text = encode(signature);
      for (const search of searches) {
        if (search.add(signature) && text.length <= MAX_KEPT_BYTES) {
          labels[labelPrefix(image) + search.signer!.id] = text;
        }
      }
      if (isDone()) return undefined;
    }
  } catch (error) {
    signal?.throwIfAborted();
    return deadline.signal.aborted ? `no response within ${SIGNATURE_TIMEOUT_MS} ms` : reasonOf(error);
  }
}

const NO_SIGNATURE = "the registry has none";

/** Searches an image's signatures for one that was made with a key that the given signature rule trusts. */
class SignerSearch {
  /** The key that signed the image. */
  signer?: { name: string; id: string };
  /** Reason why no signature was valid. */
  reason = NO_SIGNATURE;
  readonly #keys: readonly { name: string; id: string; key: KeyObject }[];
  readonly #digest: string;

  constructor(readonly rule: SignatureRule, digest: string) {
    this.#digest = digest;
    this.#keys = Object.entries(rule.keys).map(([name, pem]) => {
      const key = parsePublicKey(pem);
      const der = key.export({ type: "spki", format: "der" });
      return { name, key, id: sha256Hex(der).slice(0, 32) };
    });
  }

  /** Verifies a signature against this rule. Returns true if it is the first valid one. */
  add(signature: ImageSignature): boolean {
    if (this.signer !== undefined) return false;
    const signer = this.#keys.find(({ key }) => isSignedBy(key, signature));
    const digests = signer === undefined ? [] : approvedDigests(signature);
    if (digests.includes(this.#digest)) this.signer = signer;
    else if (digests.length > 0) this.reason = `the signature in the registry is for ${digests[0]}`;
    else if (signer !== undefined) this.reason = "the signature in the registry is an attestation";
    else if (this.reason === NO_SIGNATURE) this.reason = "those in the registry are by other keys";
    return this.signer !== undefined;
  }
}

/**
 * Returns the prefix of the labels that cache the signatures from an image's repository. The prefix depends
 * on the repository, because another repository may have the same digest without a signature.
 */
function labelPrefix({ reference }: SignedImage): string {
  return `${LABEL}${sha256Hex(repositoryOf(reference)).slice(0, 32)}.`;
}

async function keptSignatures(
  image: SignedImage,
  { client, signal }: SignatureCheckOptions,
): Promise<ImageSignature[]> {
  const { info } = await ignoreNotFound(client.content.info({ digest: image.digest }, { signal })) ?? {};
  const labels = Object.entries(info?.labels ?? {});
  return labels.filter(([key]) => key.startsWith(labelPrefix(image))).map(([, text]) => decode(text));
}

function encode({ payload, payloadType, signature }: ImageSignature): string {
  const parts = [payload, signature].map((bytes) => bytes.toBase64());
  return [...parts, ...payloadType === undefined ? [] : [payloadType]].join(" ");
}

function decode(text: string): ImageSignature {
  const [payload, signature = "", payloadType] = text.split(" ");
  return {
    payload: Buffer.from(payload, "base64"),
    signature: Buffer.from(signature, "base64"),
    payloadType,
  };
}

/** Maximum number of manifests and blobs that are read to find an image's signatures. Further ones are ignored. */
export const MAX_SIGNATURE_DOCUMENTS = 128;
/**
 * Maximum size of a signature's blob, in bytes. Signatures are small, so a larger blob is taken to be an
 * attestation, such as a scan result, and is skipped.
 */
export const MAX_SIGNATURE_BYTES = 65_536;

const SIMPLE_SIGNING = "application/vnd.dev.cosign.simplesigning.v1+json";
const SIGNATURE_ANNOTATION = "dev.cosignproject.cosign/signature";
const BUNDLE_TYPE = /^application\/vnd\.dev\.sigstore\.bundle\b/;
/**
 * Matches the artifact types of referrers that may be signatures. cosign up to 3.0 writes `application/vnd.oci.empty.v1+json`
 * instead of the bundle's type, `application/vnd.dev.sigstore.bundle.v0.3+json`.
 */
const SIGNATURE_TYPE = /^$|^application\/vnd\.(?:dev\.sigstore\.bundle|dev\.cosign|oci\.empty)\b/;

/**
 * OCI annotation with the predicate type of a Sigstore bundle. Not every registry includes it in the list of
 * an image's referrers.
 */
const PREDICATE_ANNOTATION = "dev.sigstore.bundle.predicateType";

/**
 * Error codes that are treated as "no signature". They mean that a document is missing or damaged, or that the registry does not
 * support referrers.
 */
const ABSENT: readonly RuntimeError["code"][] = ["not-found", "invalid", "failed", "unauthenticated"];

/** Image for which {@linkcode findSignatures} searches signatures. */
export interface SignedImage {
  reference: Reference;
  /** Digest of the image's index or manifest. */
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
async function* findSignatures(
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

  /**
   * Fetches one page of an image's referrers, the artifacts in the registry that refer to the image. Returns
   * the digests of those that may be signatures.
   */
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
