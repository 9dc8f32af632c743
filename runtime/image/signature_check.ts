import { Buffer } from "node:buffer";
import { createHash, type KeyObject } from "node:crypto";
import type { ContainerdClient } from "../containerd/client.ts";
import { isNotFound } from "../containerd/errors.ts";
import { reasonOf } from "../lib/errors.ts";
import { repositoryOf } from "./reference.ts";
import { approvedDigests, type ImageSignature, isSignedBy, parsePublicKey } from "./signature.ts";
import { findSignatures, type SignatureSource, type SignedImage } from "./signature_search.ts";
import type { SignatureRule } from "./types.ts";

/** Timeout of a search for signatures, milliseconds. */
const SIGNATURE_TIMEOUT_MS = 60_000;
/** Prefix of the containerd labels that cache an image's valid signatures, one per repository and key. */
const LABEL = "hypercore.engine/signature.";
/** Maximum size of a cached signature, bytes; containerd limits labels to 4,096 including their names. */
const MAX_KEPT_BYTES = 4_000;

/** Context of {@linkcode checkSignatures}. */
export interface SignatureCheckOptions {
  client: { content: Pick<ContainerdClient["content"], "info"> };
  registry: SignatureSource;
  signal?: AbortSignal;
}

/**
 * Checks an image's signatures against each rule. Passes the result to the rule's `judge`, which throws to refuse the image.
 * Searches the cached signatures first, then the registry. Returns containerd labels that cache the valid signatures from the
 * registry. The caller must add these labels to the image's content.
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

/** Searches the registry until each rule has a valid signature. Returns the reason if the search fails, otherwise undefined. */
async function ask(
  image: SignedImage,
  searches: readonly SignerSearch[],
  { registry, signal, labels }: SignatureCheckOptions & { labels: Record<string, string> },
): Promise<string | undefined> {
  const isDone = () => searches.every(({ signer }) => signer !== undefined);
  if (isDone()) return undefined;
  const deadline = AbortSignal.timeout(SIGNATURE_TIMEOUT_MS);
  const ending = signal === undefined ? deadline : AbortSignal.any([signal, deadline]);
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
    return deadline.aborted ? `no answer within ${SIGNATURE_TIMEOUT_MS} ms` : reasonOf(error);
  }
}

/** Search for a signature that satisfies one rule. */
class SignerSearch {
  /** The key that signed the image. */
  signer?: { name: string; id: string };
  /** Reason why no signature was valid. */
  reason = "the registry has none";
  readonly #keys: readonly { name: string; id: string; key: KeyObject }[];
  readonly #digest: string;

  constructor(readonly rule: SignatureRule, digest: string) {
    this.#digest = digest;
    this.#keys = Object.entries(rule.keys).map(([name, pem]) => {
      const key = parsePublicKey(pem);
      const der = key.export({ type: "spki", format: "der" });
      return { name, key, id: createHash("sha256").update(der).digest("hex").slice(0, 32) };
    });
  }

  /** Verifies a signature against this rule. Returns true if it is the first valid one. */
  add(signature: ImageSignature): boolean {
    if (this.signer !== undefined) return false;
    const signer = this.#keys.find(({ key }) => isSignedBy(key, signature));
    const digests = signer === undefined ? [] : approvedDigests(signature);
    if (digests.includes(this.#digest)) this.signer = signer;
    else if (digests.length > 0) this.reason = `the one in the registry is for ${digests[0]}`;
    else if (signer !== undefined) this.reason = "the one in the registry is an attestation";
    else if (this.reason === "the registry has none") this.reason = "those in the registry are by other keys";
    return this.signer !== undefined;
  }
}

/** Returns the prefix of the labels with the signatures from an image's repository. Others may have the same digest, unsigned. */
function labelPrefix({ reference }: SignedImage): string {
  return `${LABEL}${createHash("sha256").update(repositoryOf(reference)).digest("hex").slice(0, 32)}.`;
}

async function keptSignatures(
  image: SignedImage,
  { client, signal }: SignatureCheckOptions,
): Promise<ImageSignature[]> {
  try {
    const { info } = await client.content.info({ digest: image.digest }, { signal });
    const labels = Object.entries(info?.labels ?? {});
    return labels.filter(([key]) => key.startsWith(labelPrefix(image))).map(([, text]) => decode(text));
  } catch (error) {
    if (isNotFound(error)) return [];
    throw error;
  }
}

function encode({ payload, payloadType, signature }: ImageSignature): string {
  const parts = [payload, signature].map((bytes) => Buffer.from(bytes).toString("base64"));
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
