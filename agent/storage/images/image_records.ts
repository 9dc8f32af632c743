import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { isBuilt } from "../../../runtime/image/reference.ts";
import { type ImageRecord, ImageRecordSchema } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import { parseReference, repositoryOf } from "../../../runtime/image/mod.ts";
import type { RecordKey } from "../../cluster/records/core/kinds.ts";
import type { StoredRecord } from "../../cluster/records/core/record.ts";
import type { RecordStore } from "../../cluster/records/records.ts";

const IMAGE_PREFIX = "image/";
/**
 * Maximum number of records for images that were loaded from archives, without the built ones. Beyond this,
 * the oldest records are deleted.
 */
export const MAX_LOADED_IMAGES = 1_000;
/**
 * Maximum number of records for built images, which tokens with a scope can add. Beyond this, the oldest
 * records are deleted.
 */
export const MAX_BUILT_IMAGES = 16_384;

/** Record of an image that was loaded from an archive: its name, its digest, and the node on which it was loaded. */
export type LoadedImage = Omit<ImageRecord, "$typeName" | "rolledBackIn"> & { rolledBackIn?: string[] };

/**
 * An image that was loaded from an archive, and whether its name is blocked (quarantined) because a revoked
 * node set it.
 */
export interface NamedImage extends LoadedImage {
  /** Whether a revoked node wrote the record. The name then cannot be used, but the image is kept for workloads that refer to its digest. */
  isQuarantined: boolean;
}

/**
 * Names and digests of images that were loaded from archives, stored as records by all members. The methods also accept short
 * references, such as `nginx` for `docker.io/library/nginx:latest`.
 */
export class ImageRecords {
  readonly #records: Pick<RecordStore, "table" | "get" | "list" | "put" | "remove">;

  constructor(records: Pick<RecordStore, "table" | "get" | "list" | "put" | "remove">) {
    this.#records = records;
  }

  /** Returns the image that was last loaded under this name on any node, even if the name is quarantined. */
  get(reference: string): NamedImage | undefined {
    const record = this.#records.table.get(imageKeyOf(reference));
    return record && this.#decode(record);
  }

  /**
   * Returns the digest of the image that was loaded under this name, or undefined if there is none. Throws
   * `precondition` if the name is quarantined because a node that has since been revoked set it.
   */
  resolve(reference: string): string | undefined {
    const image = this.get(reference);
    if (!image?.isQuarantined) return image?.digest;
    const reason =
      'its name is quarantined, because a revoked node set it; load it again, or see "hypercore node review"';
    throw cannot(`use image "${reference}"`, "precondition", reason);
  }

  /** Returns the latest loaded image for every name, including quarantined names. */
  list(): NamedImage[] {
    return this.#records.table.withPrefix(IMAGE_PREFIX).flatMap((record) => this.#decode(record) ?? []);
  }

  /**
   * Returns the built images that were last loaded on the node `nodeName` before `beforeMs` (milliseconds
   * since the epoch). Includes the images that package the host paths which a Compose project mounts
   * read-only.
   */
  built({ nodeName, beforeMs }: { nodeName: string; beforeMs: number }): NamedImage[] {
    return this.#records.list(IMAGE_PREFIX).filter(({ atMs }) => atMs < beforeMs)
      .flatMap((record) => this.#decode(record) ?? [])
      .filter((image) => image.nodeName === nodeName && isBuilt(image.name));
  }

  async put(image: LoadedImage): Promise<void> {
    const key = imageKeyOf(image.name);
    await this.#records.put(key, toBinary(ImageRecordSchema, create(ImageRecordSchema, image)));
    const others = this.#records.list(IMAGE_PREFIX).filter((record) => record.key !== key);
    const limit = isBuilt(image.name) ? MAX_BUILT_IMAGES : MAX_LOADED_IMAGES;
    if (others.length < limit) return;
    const oldestFirst = others.filter((record) => isBuilt(this.#decode(record)!.name) === isBuilt(image.name))
      .sort((a, b) => a.atMs - b.atMs);
    for (const old of oldestFirst.slice(0, Math.max(0, oldestFirst.length + 1 - limit))) {
      await this.#records.remove(old.key);
    }
  }

  async remove(reference: string): Promise<void> {
    await this.#records.remove(imageKeyOf(reference));
  }

  #decode({ key, value }: StoredRecord): NamedImage | undefined {
    return value &&
      { ...fromBinary(ImageRecordSchema, value), isQuarantined: this.#records.get(key) === undefined };
  }
}

/** Returns `REPOSITORY@DIGEST`, which identifies a version of an image. A digest is only trusted within its repository. */
export function versionName(reference: string, digest: string): string {
  return `${repositoryOf(parseReference(reference))}@${digest}`;
}

/**
 * Returns the record key for an image. It contains a hash of the name, because image names can exceed the maximum length of a key.
 */
export function imageKeyOf(reference: string): RecordKey {
  return `${IMAGE_PREFIX}${sha256Hex(parseReference(reference).name)}`;
}
