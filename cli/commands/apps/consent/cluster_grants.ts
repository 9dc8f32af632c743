import { Code, ConnectError } from "@connectrpc/connect";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../../client/mod.ts";
import { CommandError } from "../../../exit.ts";

/** Allowlist entries that apply to all nodes, such as `app:edge:docker-socket`. */
export interface GrantChange {
  added?: string[];
  removed?: string[];
}

/** Calls `AppService.ChangeGrants`, and returns all grants. An agent of 0.4.0 has none. Throws `CommandError`. */
export async function changeClusterGrants(
  change: GrantChange,
  { api, action }: { api: Api; action: string },
): Promise<string[]> {
  try {
    return (await api.client(AppService).changeGrants(change)).grants;
  } catch (error) {
    if (ConnectError.from(error).code !== Code.Unimplemented) return api.failure(action)(error);
    if (change.added === undefined) return [];
    const reason = "Docker's socket or a network share needs a newer release of Hypercore on every node";
    throw new CommandError(`${action}: ${reason}; first upgrade the nodes`);
  }
}
