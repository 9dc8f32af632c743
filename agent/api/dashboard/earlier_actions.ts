// Actions that an earlier page has started. The browser's storage lists each action until a page has shown
// how it ended, so that a page that is reloaded or opened later can report it.

import { type CallOptions, createClient } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import {
  AppService,
  BackupAppResponseSchema,
  RestoreAppResponseSchema,
  RolloutEventSchema,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { ClusterAdminService, MoveEventSchema } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { SpawnEventSchema, WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { socketCalls } from "./api.ts";
import {
  backupWarnings,
  followMoves,
  followRollout,
  followSpawn,
  type Report,
  restoreWarnings,
} from "./outcomes.ts";

/** Prefix of the entries in local storage. The action's id follows. */
const PREFIX = "hypercore-action:";

export interface StoredAction {
  id: string;
  title: string;
  /** Full name of the message type with which the agent responds. */
  responseType: string;
}

export function storeAction(action: StoredAction): void {
  localStorage.setItem(PREFIX + action.id, JSON.stringify(action));
}

export function forgetAction(id: string): void {
  localStorage.removeItem(PREFIX + id);
}

export function storedActions(): StoredAction[] {
  return Object.entries(localStorage).filter(([key]) => key.startsWith(PREFIX)).map(([, json]) =>
    JSON.parse(json)
  );
}

/** Reads the response to an earlier action, and returns its warnings. Throws like the functions of outcomes.ts. */
export async function followEarlier(
  { id, responseType }: StoredAction,
  { report, call, titleOf }: { report: Report; call: CallOptions; titleOf: (id: string) => string },
): Promise<readonly string[]> {
  // This transport sends no request. The methods below only select how the response is decoded.
  const transport = createConnectTransport({
    baseUrl: location.origin,
    useBinaryFormat: true,
    fetch: () => socketCalls.replay(id),
  });
  const apps = createClient(AppService, transport);
  const admin = createClient(ClusterAdminService, transport);
  switch (responseType) {
    case RolloutEventSchema.typeName:
      return (await followRollout(apps.restart({}, call), report)).warnings;
    case BackupAppResponseSchema.typeName:
      return backupWarnings(await apps.backup({}, call));
    case RestoreAppResponseSchema.typeName:
      return restoreWarnings(await apps.restore({}, call));
    case MoveEventSchema.typeName:
      await followMoves(admin.move({}, call), { report, titleOf });
      return [];
    case SpawnEventSchema.typeName:
      await followSpawn(createClient(WorkloadService, transport).spawn({}, call), report);
      return [];
    default:
      // The other actions are unary calls that only succeed or fail.
      await admin.cordon({}, call);
      return [];
  }
}
