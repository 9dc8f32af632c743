import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";

/**
 * Throws `CommandError` if a replica that an earlier command has removed may still run on an unreachable node.
 * An empty list of `services` means all services.
 */
export async function confirmEarlierRemoval(
  request: { application: string; services: string[] },
  api: Api,
): Promise<void> {
  await api.client(AppService).confirmRemoval(request, { timeoutMs: 0 })
    .catch(api.failure(`Cannot remove "${request.application}"`));
}
