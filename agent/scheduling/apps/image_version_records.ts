import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { AppImagesSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Records } from "../../cluster/records/records.ts";
import type { KnownVersion } from "./core/image_versions.ts";
import { MAX_APPLICATIONS, MAX_SERVICES } from "./core/limits.ts";

export const VERSIONS_PREFIX = "app-images/";

/** The versions of each application's image tags. They outlive it, so that `down` and `up` do not return to an older version. */
export class ImageVersionRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove">) {
    this.#records = records;
  }

  list(application: string): KnownVersion[] {
    const value = this.#records.get(VERSIONS_PREFIX + application)?.value;
    return value === undefined ? [] : fromBinary(AppImagesSchema, value).versions;
  }

  get(application: string, imageRef: string): KnownVersion | undefined {
    return this.list(application).find((version) => version.imageRef === imageRef);
  }

  /** Adds or replaces entries, under the application's lock; returns false for none. Evicts the oldest beyond the limits. */
  async put(application: string, changed: readonly KnownVersion[]): Promise<boolean> {
    if (changed.length === 0) return false;
    const others = this.list(application).filter(({ imageRef }) =>
      !changed.some((each) => each.imageRef === imageRef)
    );
    const versions = [...changed, ...others].slice(0, MAX_SERVICES);
    await this.#records.put(
      VERSIONS_PREFIX + application,
      toBinary(AppImagesSchema, create(AppImagesSchema, { versions })),
    );
    const newestFirst = this.#records.list(VERSIONS_PREFIX).sort((a, b) => b.atMs - a.atMs);
    for (const { key } of newestFirst.slice(MAX_APPLICATIONS)) await this.#records.remove(key);
    return true;
  }
}
