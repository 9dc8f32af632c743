/** Deletes what a purged scope has left on this node: the logs of removed workloads, and builds. */

import type { ContainerEngine } from "../../../runtime/engine.ts";
import { parseReference } from "../../../runtime/image/reference.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import type { Log } from "../../../runtime/lib/log.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { ownerOfImage } from "../../storage/images/built_images.ts";
import type { ImageRecords } from "../../storage/images/image_records.ts";
import type { Images } from "../../storage/images/images.ts";

export interface NodeRemainsOptions {
  engine: Pick<ContainerEngine, "removeLogs">;
  images: Pick<Images, "list" | "remove">;
  imageRecords: Pick<ImageRecords, "get">;
  log: Log;
}

/** Deletes the remains of the names that match `pattern`, whose purge has finished at `atMs`. Logs failures. */
export async function deleteNodeRemains(
  { pattern, atMs }: { pattern: string; atMs: number },
  { engine, images, imageRecords, log }: NodeRemainsOptions,
): Promise<void> {
  try {
    await engine.removeLogs(({ name, createdMs }) =>
      createdMs <= atMs && scopeCovers(pattern, name.split("/")[0])
    );
    for (const { name } of await images.list()) {
      const isOwn = scopeCovers(pattern, ownerOfImage(parseReference(name)) ?? "");
      if (isOwn && imageRecords.get(name) === undefined) await images.remove(name);
    }
  } catch (error) {
    log.warn("cannot delete the logs and builds of a purged scope", { pattern, reason: reasonOf(error) });
  }
}
