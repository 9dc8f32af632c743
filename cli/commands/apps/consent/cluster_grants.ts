import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";

/** Allowlist entries that apply to all nodes, such as `app:edge:docker-socket`. */
export interface GrantChange {
  added?: string[];
  removed?: string[];
}

/** Calls `AppService.ChangeGrants`, and returns all grants. Throws `CommandError`. */
export async function changeClusterGrants(
  change: GrantChange,
  { api, action }: { api: Api; action: string },
): Promise<string[]> {
  return (await api.client(AppService).changeGrants(change).catch(api.failure(action))).grants;
}
