import type { Interceptor } from "@connectrpc/connect";
import type { Ballast } from "../../runtime/ballast.ts";
import { callName } from "../rpc/access.ts";

/** Calls that add data to the node that receives them, with their actions for error messages. */
const STORING_CALLS: Readonly<Record<string, string>> = {
  "AppService/Deploy": "deploy",
  "ImageService/Load": "load the image",
  "ImageService/Pull": "pull the image",
  "ScheduleService/Create": "create the schedule",
  "SecretService/Login": "store the credentials",
  "SecretService/Set": "store the secret",
  "TokenService/Create": "create the token",
};

/** Calls that free space, but first write to containerd's database or the records. The workload manager covers its own removals. */
const FREEING_CALLS: readonly string[] = [
  "AppService/Remove",
  "BackupService/RemoveAll",
  "ImageService/RemoveImage",
];

/** Returns an interceptor that refuses new data while the node's disk is full, and makes room for the calls that free space. */
export function guardDisk(ballast: Pick<Ballast, "makeRoom" | "requireRoom">): Interceptor {
  return (next) => async (request) => {
    const call = callName(`${request.service.typeName}/${request.method.name}`);
    if (call in STORING_CALLS) await ballast.requireRoom(STORING_CALLS[call]);
    if (FREEING_CALLS.includes(call)) await ballast.makeRoom("removal");
    return await next(request);
  };
}
