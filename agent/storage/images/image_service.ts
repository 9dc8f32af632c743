import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import { ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { callName } from "../../rpc/access.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { type Audit, NAMED, NOBODY } from "../../rpc/audit_entry.ts";
import { CLIENT, isAdmin, scopeOf, slotHolder } from "../../rpc/principal.ts";
import { streamProgress } from "../../rpc/progress.ts";
import { parseImage } from "../../spec/mod.ts";
import { imageMessage, pullProgress } from "../../workloads/convert.ts";
import { requireDigest } from "./blob_service.ts";
import { buildPlatform } from "./build_platform.ts";
import type { Images } from "./images.ts";
import type { ScopedImages } from "./scoped_images.ts";
import type { SharedImages } from "./shared_images.ts";

/** Maximum number of concurrent image transfers by clients. Further ones get `resource_exhausted`. */
export const MAX_IMAGE_TRANSFERS = 16;

/** Image operations for clients. */
export type ClientImages = Pick<SharedImages, "pull" | "load" | "findBlobs" | "list" | "remove">;

/**
 * Returns the RPC service with which clients pull, load, save, list and remove images. It writes to the audit
 * log which digest each image name gets.
 */
export function imageService(
  images: ClientImages,
  { store, scoped, audit, core }: {
    store: Pick<Images, "variant" | "save">;
    scoped: Pick<ScopedImages, "load" | "findBlobs" | "list">;
    audit: Pick<Audit, "record">;
    core: Pick<ClusterCore, "nodes">;
  },
): ServiceImpl<typeof ImageService> {
  const transfers = new Slots("image transfers", MAX_IMAGE_TRANSFERS);
  const recordName = (
    { name, digest }: { name: string; digest: string },
    { values, method }: HandlerContext,
  ) => {
    const client = values.get(CLIENT);
    const who = client?.principal.name ?? NOBODY;
    // Put the digest before the image name, so that it survives if the audit log truncates the text.
    audit.record({
      who,
      from: client?.host ?? "",
      call: callName(method),
      object: `${digest} ${name}`,
      result: NAMED,
    });
  };
  return {
    async *pull({ imageRef, requiresRegistry }, context: HandlerContext) {
      using _slot = transfers.take(slotHolder(context));
      const { signal } = context;
      const ref = parseImage(imageRef);
      const events = streamProgress(async ({ onPull }) => {
        const image = await images.pull(ref, { requiresRegistry, signal, onProgress: onPull });
        recordName(image, context);
        return image;
      });
      for await (const event of events) {
        if (event.case === "pull") yield { event: { case: "progress", value: pullProgress(event.value) } };
        if (event.case === "result") yield { event: { case: "image", value: imageMessage(event.value) } };
      }
    },
    async load(requests, context) {
      using _slot = transfers.take(slotHolder(context));
      const { signal } = context;
      const messages = requests[Symbol.asyncIterator]();
      const first = await messages.next();
      const name = first.done || first.value.name === "" ? undefined : parseImage(first.value.name);
      const data = archive(first, messages);
      const scope = scopeOf(context);
      const options = {
        name,
        signal,
        loadedBy: context.values.get(CLIENT)?.principal.name,
        onName: (image: { name: string; digest: string }) => recordName(image, context),
      };
      const loaded =
        await (scope
          ? scoped.load(data, { ...options, scope })
          : images.load(data, { ...options, isFromAdmin: isAdmin(context.values.get(CLIENT)?.principal) }));
      return { images: loaded.map(imageMessage) };
    },
    async findBlobs({ digests }, context) {
      const { signal } = context;
      const scope = scopeOf(context);
      return {
        digests:
          await (scope ? scoped.findBlobs(digests, { scope, signal }) : images.findBlobs(digests, signal)),
      };
    },
    choosePlatform: (request) => ({ platform: buildPlatform(core.nodes(), request) }),
    async resolveVariant({ imageRef, digest }, context) {
      requireDigest(digest);
      using _slot = transfers.take(slotHolder(context));
      return await store.variant!(parseImage(imageRef), { digest, signal: context.signal });
    },
    async *save({ manifestDigest, name }, context) {
      requireDigest(manifestDigest);
      using _slot = transfers.take(slotHolder(context));
      const options = { name: parseImage(name), signal: context.signal };
      for await (const data of store.save!(manifestDigest, options)) yield { data };
    },
    async listImages(_request, context) {
      const scope = scopeOf(context);
      const listed = await (scope ? scoped.list(scope, context.signal) : images.list(context.signal));
      return {
        images: listed.map((each) =>
          "nodeId" in each ? { name: each.name, digest: each.digest } : imageMessage(each)
        ),
      };
    },
    async removeImage({ imageRef }, context) {
      await images.remove(parseImage(imageRef), context.signal, scopeOf(context));
      return {};
    },
  };
}

async function* archive<T extends { data: Uint8Array }>(
  first: IteratorResult<T>,
  messages: AsyncIterator<T>,
): AsyncGenerator<Uint8Array> {
  try {
    for (let next = first; !next.done; next = await messages.next()) yield next.value.data;
  } finally {
    await messages.return?.();
  }
}
