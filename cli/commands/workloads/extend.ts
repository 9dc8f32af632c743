import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { connectApi } from "../../client/mod.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { printDone } from "../../output/done.ts";

/** Runs `hypercore extend ID`. `ttl` is in seconds. Prints when the workload now expires. */
export async function extend(
  given: string | undefined,
  options: ClientOptions & { id?: string; ttl?: number },
  io: Io,
): Promise<void> {
  const id = requireId(given ?? options.id);
  const api = connectApi(options, io);
  const { expiresAtMs } = await api.client(WorkloadService).extend({ id, ttlSeconds: options.ttl })
    .catch(api.failure(`Cannot extend "${id}"`));
  await io.out(`${new Date(Number(expiresAtMs)).toISOString()}\n`);
  await printDone(`Extended the lifetime of "${id}" until the time above.`, io);
}
