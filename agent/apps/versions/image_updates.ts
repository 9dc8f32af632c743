import type { PulledImage } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import type { Images } from "../../storage/images/images.ts";
import type { OnBehalf } from "../../rpc/principal.ts";
import type { WorkloadCalls } from "../replica_calls.ts";
import type { AppLocks } from "../store/app_locks.ts";
import type { AppStore } from "../store/app_store.ts";
import { type KnownVersion, pulledVersion } from "../core/image_versions.ts";
import type { ImageChoice } from "./image_choice.ts";
import type { ImageVersionRecords } from "./image_version_records.ts";

/**
 * How often one node checks the registries for new versions of an application's image tags, in milliseconds.
 */
export const IMAGE_CHECK_MS = 3_600_000;

export interface ImageUpdatesOptions {
  nodeId: string;
  store: Pick<AppStore, "names" | "releases">;
  versions: ImageVersionRecords;
  choice: Pick<ImageChoice, "ask" | "isRegistryTag">;
  images: Pick<Images, "resolve">;
  locks: Pick<AppLocks, "take">;
  core: Pick<ClusterCore, "lockManagers" | "replicas">;
  calls: Pick<WorkloadCalls, "pullImage">;
  nowMs: () => number;
  log: Log;
}

type CallOptions = OnBehalf & { signal: AbortSignal };

/** Finds and downloads newer versions of images, without changing what runs. */
export class ImageUpdates {
  readonly #options: ImageUpdatesOptions;

  constructor(options: ImageUpdatesOptions) {
    this.#options = options;
  }

  /**
   * Pulls the current version of an image tag to the nodes on which the application runs it, or to this node
   * if there are none. The next deployment uses that version. If the pull fails, throws and stores nothing.
   */
  async pull(
    { application, imageRef, deferred }: { application: string; imageRef: string; deferred?: boolean },
    options: CallOptions,
  ): Promise<Omit<PulledImage, "$typeName">> {
    const { nodeId, choice, images, core, calls, nowMs } = this.#options;
    if (!choice.isRegistryTag(imageRef)) return { status: "skipped", digest: "" };
    if (deferred) {
      const known = () =>
        this.#options.versions.get(application, imageRef) ??
          pulledVersion({ imageRef, digest: "" }, { nowMs: 0, isPending: false });
      await this.#store(application, () => [{ ...known(), isDue: true }], options);
      return { status: "skipped", digest: "" };
    }
    const digest = await images.resolve(imageRef, options.signal);
    const users = core.replicas(application).filter(({ isLive, workload }) =>
      isLive && workload.sourceRequest?.imageRef === imageRef
    );
    const nodeIds = new Set(users.length === 0 ? [nodeId] : users.map((instance) => instance.nodeId));
    await Promise.all(
      Array.from(nodeIds, (id) => calls.pullImage(id, { imageRef, imageDigest: digest }, options)),
    );
    await this.#store(
      application,
      () => [pulledVersion({ imageRef, digest }, { nowMs: nowMs(), isPending: true })],
      options,
    );
    const isCurrent = users.length > 0 &&
      users.every(({ workload }) => workload.sourceRequest!.imageDigest === digest);
    return { status: isCurrent ? "current" : "pulled", digest };
  }

  /**
   * Checks whether image tags now point to newer versions. Each application is checked by one node, so this
   * covers only the applications that this node is responsible for. Logs failures.
   */
  async check(signal: AbortSignal): Promise<void> {
    const { nodeId, store, core, log } = this.#options;
    for (const application of [...store.names]) {
      if (core.lockManagers(`app/${application}`, 1)[0] !== nodeId) continue;
      try {
        await this.#check(application, signal);
      } catch (error) {
        if (signal.aborted) return;
        log.warn("cannot look for newer images", { application, reason: reasonOf(error) });
      }
    }
  }

  async #check(application: string, signal: AbortSignal): Promise<void> {
    const { store, versions, choice, log } = this.#options;
    const services = store.releases(application).map(({ service }) => service)
      .filter(({ pullPolicy, template }) => pullPolicy !== "never" && template.imageDigest !== "");
    const { digests, failures } = await choice.ask(services, signal);
    for (const [image, reason] of failures) log.warn("cannot look for a newer image", { image, reason });
    const moved = () =>
      [...digests].flatMap(([imageRef, latestDigest]) => {
        const digest = services.find(({ template }) => template.imageRef === imageRef)!.template.imageDigest;
        const known = versions.get(application, imageRef) ??
          pulledVersion({ imageRef, digest }, { nowMs: 0, isPending: false });
        return known.latestDigest === latestDigest ? [] : { ...known, latestDigest };
      });
    if (moved().length > 0) await this.#store(application, moved, { signal });
  }

  async #store(application: string, changed: () => KnownVersion[], options: CallOptions): Promise<void> {
    const { nodeId, locks, versions } = this.#options;
    const lock = await locks.take(application, {
      action: `store the images of "${application}"`,
      ...options,
    });
    try {
      await versions.put(application, changed());
    } finally {
      await lock.release(nodeId);
    }
  }
}
