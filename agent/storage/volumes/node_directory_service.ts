import type { HandlerContext, ServiceImpl } from "@connectrpc/connect";
import type { NodeFolderService } from "../../../proto/gen/hypercore/v1/node_folder_pb.ts";
import { cannot, reasonOf, RuntimeError } from "../../../runtime/lib/errors.ts";
import { Slots } from "../../../runtime/lib/locks.ts";
import { isRoot, principalOf, slotHolder } from "../../rpc/principal.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { DirectoryCopies, type DirectoryCopiesOptions } from "./directory_copies.ts";

/** Returns the service that copies this node's host directories into volumes. */
export function nodeDirectories(options: DirectoryCopiesOptions): ServiceImpl<typeof NodeFolderService> {
  const precopies = new Slots("watched folders", MAX_DIRECTORIES);
  const copies = new DirectoryCopies(options);
  return {
    async *precopy(request, context) {
      requireRoot(context);
      const { promise: prepared, resolve: onPrepared } = Promise.withResolvers<void>();
      // Copy the directory in a separate task rather than inside this generator. If the client dies, the
      // generator is not run to its end, so it could not clean up.
      const run = async () => {
        using _watch = precopies.take(slotHolder(context));
        await copies.run(request, { onPrepared, signal: context.signal }).catch((error) => {
          throw copyError(request, error);
        });
      };
      const running = run();
      await Promise.race([prepared, running]);
      yield {};
      await running;
    },
    async catchUp({ volume, isLast }, context) {
      requireRoot(context);
      const { signal } = context;
      await copies.continue(volume, { step: isLast ? "finish" : "catchUp", signal }).catch((error) => {
        throw copyError({ volume }, error);
      });
      return {};
    },
  };
}

/**
 * Throws `denied` unless the client is root on this node. A client with a token could otherwise read any host
 * directory by copying it into a volume.
 */
function requireRoot(context: HandlerContext): void {
  if (isRoot(principalOf(context))) return;
  throw cannot("copy a directory", "denied", "only root on the node can do that, without a token");
}

function copyError({ path, volume }: { path?: string; volume: string }, cause: unknown): RuntimeError {
  // The action of an error stays if it names a field or another node.
  const isBare = cause instanceof RuntimeError && cause.field === undefined && cause.nodes === undefined;
  const reason = isBare ? cause.reason : reasonOf(cause);
  const subject = path === undefined ? "the changes" : `"${path.slice(0, 512)}"`;
  const action = `copy ${subject} to volume "${volume.slice(0, 128)}"`;
  return cannot(action, "precondition", reason, { cause });
}
