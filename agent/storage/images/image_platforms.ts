import { AbortScope, untilAborted } from "../../../runtime/lib/async.ts";
import { type RuntimeError, wrapError } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { TAG } from "../../cluster/core/tags.ts";
import { tagOf } from "../../../runtime/lib/error_tags.ts";
import type { Images } from "./images.ts";

/**
 * `LOOKUP_WAIT_MS` is how long the admission of a workload waits for the lookup of an image's platforms.
 * `LOOKUP_MS` is the lookup's timeout. Both are in milliseconds.
 */
export const [LOOKUP_WAIT_MS, LOOKUP_MS] = [3_000, 60_000];
/**
 * How long the result of looking up an image's platforms is cached if that result can change, in
 * milliseconds.
 */
export const RESULT_MS = 10_000;
/** Maximum number of images whose lookup results are cached. Beyond this, the oldest result is dropped. */
const MAX_RESULTS = 1_000;

export interface ImagePlatformsOptions {
  core: Pick<ClusterCore, "nodes">;
  images: Pick<Images, "checkPlatform">;
  signal: AbortSignal;
}

interface Result {
  refusal?: RuntimeError;
  /** Monotonic time at which the cached result expires, in milliseconds. */
  untilMs: number;
  /**
   * Resolves when the latest lookup of the image's platforms has finished, but at the latest {@linkcode
   * LOOKUP_WAIT_MS} after it started.
   */
  ready?: Promise<void>;
}

/** Determines which images this node's CPU can run, without downloading their layers. */
export class ImagePlatforms {
  readonly #options: ImagePlatformsOptions;
  readonly #results = new Map<string, Result>();

  constructor(options: ImagePlatformsOptions) {
    this.#options = options;
  }

  /**
   * Throws `precondition` if an image has no variant for this node's CPU, so that the workload is placed on
   * another node. Skips the check if all nodes have the same architecture. Passes if the registry does not
   * answer quickly.
   */
  async check(image: { imageRef: string; imageDigest: string }): Promise<void> {
    const architectures = this.#options.core.nodes().flatMap(({ member }) => member?.tags[TAG.arch] ?? []);
    if (new Set(architectures).size < 2) return;
    const key = `${image.imageRef} ${image.imageDigest}`;
    const result = this.#results.getOrInsert(key, { untilMs: 0 });
    if (this.#results.size > MAX_RESULTS) this.#results.delete(this.#results.keys().next().value!);
    if (performance.now() >= result.untilMs) result.ready = briefly(this.#lookUp(image, result));
    await result.ready;
    if (result.refusal !== undefined) throw result.refusal;
  }

  async #lookUp(image: { imageRef: string; imageDigest: string }, result: Result): Promise<void> {
    const { images, signal } = this.#options;
    const digest = image.imageDigest || undefined;
    using scope = new AbortScope([signal], { timeoutMs: LOOKUP_MS });
    let isFinal = digest !== undefined;
    result.untilMs = Infinity;
    try {
      await images.checkPlatform?.(image.imageRef, { digest, signal: scope.signal });
      result.refusal = undefined;
    } catch (error) {
      // Decide whether the failed lookup means that this node cannot run the image. For an image with a
      // digest, every failure does, because an image loaded from an archive can list a platform whose data no
      // node has. Without a digest, only a platform mismatch does, because the image may just not be built
      // yet.
      result.refusal = digest !== undefined || tagOf(error) === "other-platform"
        ? wrapError(error, "precondition", { cause: undefined })
        : undefined;
      isFinal &&= tagOf(error) === "other-platform";
    }
    if (!isFinal) result.untilMs = performance.now() + RESULT_MS;
  }
}

async function briefly(lookup: Promise<void>): Promise<void> {
  using scope = new AbortScope([], { timeoutMs: LOOKUP_WAIT_MS });
  await untilAborted(lookup, scope.signal).catch(() => {}); // If the timeout expires, stop waiting. The lookup continues in the background.
}
