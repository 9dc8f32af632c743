import { isDeepStrictEqual } from "node:util";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { type AppImages, AppImagesSchema, type DataImages } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { RuntimeError } from "../../../runtime/lib/errors.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { Run } from "./core/image_history.ts";
import type { KnownVersion, RunImage } from "../core/image_versions.ts";
import { MAX_APPLICATIONS, MAX_REVISIONS, MAX_SERVICES } from "../core/limits.ts";
import { VERSIONS_PREFIX } from "../store/keys.ts";

/**
 * Stores the versions of each application's image tags. The records outlive the application, so that `down`
 * followed by `up` does not return to an older version.
 */
export class ImageVersionRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove">) {
    this.#records = records;
  }

  list(application: string): KnownVersion[] {
    return this.#read(application).versions;
  }

  /** Returns the images that an application had when it was last removed. */
  lastRun(application: string): RunImage[] {
    return this.#read(application).lastRun;
  }

  /**
   * Records the images that an application ran when it was removed; see {@linkcode lastRun}. The caller must
   * hold the application's lock.
   */
  async putLastRun(application: string, lastRun: RunImage[]): Promise<void> {
    if (lastRun.length === 0) return;
    // Ignore the error if the quota for cluster records is full. That must not prevent the application's
    // removal, which frees space. Without this record, a later migration back to Docker asks the user which
    // image versions to use.
    await this.#write(application, { lastRun }).catch(ignoreFullQuota);
  }

  /**
   * Returns the images that last ran on the application's data, as recorded by the latest restore or removal.
   */
  dataImages(application: string): DataImages | undefined {
    return this.#read(application).data;
  }

  /**
   * Records which images last ran on an application's data; see {@linkcode dataImages}. Ignores a full
   * storage quota, which must not prevent a restore or a removal. The caller must hold the application's
   * lock.
   */
  async putDataImages(application: string, data: DataImages | undefined): Promise<void> {
    await this.#write(application, { data }).catch(ignoreFullQuota);
  }

  /** Returns the images that have run on an application's data, up to the application's latest change. */
  history(application: string): Run[] {
    return this.#read(application).history;
  }

  /**
   * Stores the {@linkcode history} if it has changed. Ignores a full storage quota, like {@linkcode
   * putDataImages}. The caller must hold the application's lock.
   */
  async putHistory(application: string, history: readonly Run[]): Promise<void> {
    if (isDeepStrictEqual(history, this.history(application))) return;
    await this.#write(application, { history: [...history] }).catch(ignoreFullQuota);
  }

  get(application: string, imageRef: string): KnownVersion | undefined {
    return this.list(application).find((version) => version.imageRef === imageRef);
  }

  /**
   * Adds or replaces the known versions of an application's images, and drops the oldest beyond the limits.
   * Returns false if `changed` is empty. The caller must hold the application's lock.
   *
   * `used` lists the image tags of all services. If it is given, at most {@linkcode MAX_REVISIONS} other tags
   * are kept, because a CI pipeline can deploy a new tag each time.
   */
  async put(
    application: string,
    changed: readonly KnownVersion[],
    used?: readonly string[],
  ): Promise<boolean> {
    if (changed.length === 0) return false;
    const others = this.list(application).filter(({ imageRef }) =>
      !changed.some((each) => each.imageRef === imageRef)
    );
    const unused = others.filter(({ imageRef, isPending }) =>
      used?.includes(imageRef) === false && !isPending
    );
    const evicted = unused.slice(MAX_REVISIONS);
    const versions = [...changed, ...others.filter((each) => !evicted.includes(each))].slice(0, MAX_SERVICES);
    await this.#write(application, { versions });
    return true;
  }

  #read(application: string): AppImages {
    return fromBinary(
      AppImagesSchema,
      this.#records.get(VERSIONS_PREFIX + application)?.value ?? new Uint8Array(),
    );
  }

  async #write(
    application: string,
    changed: { versions?: KnownVersion[]; lastRun?: RunImage[]; data?: DataImages; history?: Run[] },
  ): Promise<void> {
    const { versions, lastRun, data, history } = this.#read(application);
    const isNew = this.#records.get(VERSIONS_PREFIX + application) === undefined;
    await this.#records.put(
      `${VERSIONS_PREFIX}${application}`,
      toBinary(AppImagesSchema, create(AppImagesSchema, { versions, lastRun, data, history, ...changed })),
    );
    if (isNew) await this.#evict();
  }

  /**
   * Deletes the oldest records of removed applications, so that at most {@linkcode MAX_APPLICATIONS} remain.
   */
  async #evict(): Promise<void> {
    const removed = this.#records.list(VERSIONS_PREFIX).filter(({ key }) =>
      this.#records.get(`app/${key.slice(VERSIONS_PREFIX.length)}`) === undefined
    );
    for (const { key } of removed.sort((a, b) => b.atMs - a.atMs).slice(MAX_APPLICATIONS)) {
      await this.#records.remove(key);
    }
  }
}

/** Rethrows an error, unless it says that the quota for cluster records is full. */
export function ignoreFullQuota(error: unknown): void {
  if (!(error instanceof RuntimeError && error.code === "exhausted")) throw error;
}
