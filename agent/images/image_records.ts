import { createHash } from "node:crypto";
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { type ImageRecord, ImageRecordSchema } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { parseReference, repositoryOf } from "../../runtime/image/mod.ts";
import type { Records } from "../records/records.ts";

const PREFIX = "image/";
/** Maximum number of records for images that were loaded from archives. Beyond it, the oldest records are evicted. */
export const MAX_LOADED_IMAGES = 1_000;

/** Record of an image that was loaded from an archive: its name, its digest, and the node on which it was loaded. */
export type LoadedImage = Omit<ImageRecord, "$typeName">;

/**
 * Names and digests of images that were loaded from archives, stored as records by all members. The methods also accept short
 * references, such as `nginx` for `docker.io/library/nginx:latest`.
 */
export class ImageRecords {
  readonly #records: Pick<Records, "get" | "list" | "put" | "remove">;

  constructor(records: Pick<Records, "get" | "list" | "put" | "remove">) {
    this.#records = records;
  }

  /** Returns the image that was last loaded under this name on any node. */
  get(reference: string): LoadedImage | undefined {
    const value = this.#records.get(keyOf(reference))?.value;
    return value === undefined ? undefined : fromBinary(ImageRecordSchema, value);
  }

  /** Returns all images that were last loaded under their names. */
  list(): LoadedImage[] {
    return this.#records.list(PREFIX).map(({ value }) => fromBinary(ImageRecordSchema, value!));
  }

  /** Returns the digests of the images of {@linkcode list}. */
  digests(): Set<string> {
    return new Set(this.list().map(({ digest }) => digest));
  }

  async put(image: LoadedImage): Promise<void> {
    const key = keyOf(image.name);
    await this.#records.put(key, toBinary(ImageRecordSchema, create(ImageRecordSchema, image)));
    const others = this.#records.list(PREFIX).filter((record) => record.key !== key);
    const oldestFirst = others.sort((a, b) => a.atMs - b.atMs);
    for (const old of oldestFirst.slice(0, Math.max(0, others.length + 1 - MAX_LOADED_IMAGES))) {
      await this.#records.remove(old.key);
    }
  }

  async remove(reference: string): Promise<void> {
    await this.#records.remove(keyOf(reference));
  }
}

/** Returns the name of a version of an image, `REPOSITORY@DIGEST`. A digest alone names nothing: it counts only for its repository. */
export function versionName(reference: string, digest: string): string {
  return `${repositoryOf(parseReference(reference))}@${digest}`;
}

/**
 * Returns the record key for an image. It contains a hash of the name, because image names can exceed the maximum length of a key.
 */
function keyOf(reference: string): string {
  return `${PREFIX}${createHash("sha256").update(parseReference(reference).name).digest("hex")}`;
}
