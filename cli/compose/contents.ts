import { create } from "@bufbuild/protobuf";
import { MAX_CONTENT_BYTES, MAX_CONTENTS } from "../../agent/apps/core/limits.ts";
import { type ContentFile, ContentFileSchema } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { type Content, ContentSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import type { FileAccess } from "../../agent/apps/stored_copies/path_contents.ts";
import { sha256Hex } from "../../runtime/lib/digests.ts";
import { MAX_CONTENTS_BYTES } from "./limits.ts";

/** Collects the file contents that are sent with an application, deduplicated by digest. */
export class Contents {
  readonly #contents = new Map<string, Content>();
  #bytes = 0;

  constructor(private readonly application: string, earlier: readonly Content[] = []) {
    for (const content of earlier) {
      this.#contents.set(content.digest, content);
      this.#bytes += content.data.length;
    }
  }

  /** Whether `data` can be added without exceeding the application's limits on file count and total size. */
  hasSpaceFor(data: Uint8Array): boolean {
    return this.#contents.size < MAX_CONTENTS && this.#bytes + data.length <= MAX_CONTENTS_BYTES;
  }

  /**
   * Adds the content of a file, or the tar archive of a directory. Returns the mount for it. Throws an Error if a size limit is
   * exceeded.
   */
  add(data: Uint8Array, target: { path: string; access: FileAccess; isDirectory: boolean }): ContentFile {
    if (data.length > MAX_CONTENT_BYTES) throw new Error(`it has more than ${MAX_CONTENT_BYTES} bytes`);
    const digest = sha256Hex(data).slice(0, 32);
    if (!this.#contents.has(digest)) {
      if (this.#contents.size === MAX_CONTENTS) {
        throw new Error(`the application has more than ${MAX_CONTENTS} files`);
      }
      this.#bytes += data.length;
      if (this.#bytes > MAX_CONTENTS_BYTES) {
        throw new Error(`the files of the application have more than ${MAX_CONTENTS_BYTES} bytes`);
      }
      this.#contents.set(digest, create(ContentSchema, { digest, data: new Uint8Array(data) }));
    }
    return create(ContentFileSchema, {
      record: `content/${this.application}/${digest}`,
      target: target.path,
      ...target.access,
      isDirectory: target.isDirectory,
    });
  }

  get all(): Content[] {
    return [...this.#contents.values()];
  }
}
