import { Code, ConnectError } from "@connectrpc/connect";
import { undeclaredOf } from "../../../agent/scheduling/apps/core/copies.ts";
import { type Application, AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import type { Api } from "../../client/mod.ts";
import { settleCopies } from "../../compose/volume_copies.ts";
import type { BackupFields } from "../../parse/backup.ts";
import type { Deployment } from "./deployment.ts";

/** What protects the data of the services that set nothing in `x-hypercore`. */
export interface Protection {
  /** Number of copies of their volumes: 2 or 3, or zero without `--copies`. */
  copies: number;
  /** Whether their volumes are backed up. */
  hasBackup: boolean;
  /** False if the agent has version 0.1.0, which tells nothing, and forgets `--copies`. Only the flags count then. */
  isRemembered: boolean;
}

/** Returns the `--copies` and `--backup` that a deployment has in effect: those of its flags, or else those that the application has. */
export async function protectionOf(
  { name, services }: Application,
  { options, api, action }: { options: { copies?: number; backup?: BackupFields }; api: Api; action: string },
): Promise<Protection> {
  const known = await api.client(AppService).getProtection({ application: name, ...undeclaredOf(services) })
    .catch((error) =>
      ConnectError.from(error).code === Code.Unimplemented ? undefined : api.failure(action)(error)
    );
  const copies = options.copies ?? known?.copies ?? 0, backup = options.backup ?? known?.backup;
  return {
    copies: copies > 1 ? copies : 0,
    hasBackup: backup !== undefined && backup.everySeconds !== 0,
    isRemembered: known !== undefined,
  };
}

/** Moves `--copies` into the templates if the agent does not know it as a setting of the application, and warns that it will be forgotten. */
export async function adaptToOldAgent(deployment: Deployment): Promise<void> {
  const { project: { application }, options: { copies, ...others }, io } = deployment;
  if (copies === undefined || (await protectionOf(application, deployment)).isRemembered) return;
  settleCopies(application, copies);
  deployment.options = others;
  await io.err(
    "warning: this agent is too old to remember --copies; give it with each deployment, or upgrade the node\n",
  );
}
