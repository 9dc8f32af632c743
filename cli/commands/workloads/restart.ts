import { WorkloadService } from "../../../proto/gen/hypercore/v1/workload_pb.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { MAX_BOOT_MS, MAX_GRACE_MS } from "../../../agent/spec/limits.ts";
import { parseServiceName } from "../../../agent/spec/replica_name.ts";
import { CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { findApplication } from "../../client/names.ts";
import { exitCode, UsageError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { followRollout } from "../apps/rollout.ts";

type Options = ClientOptions & { grace?: number; json?: true };

/**
 * Runs `hypercore restart ID` for a single workload, or `hypercore restart APP[/SERVICE]` for a rolling restart of an application's
 * replicas.
 */
export async function restart(given: string | undefined, options: Options, io: Io): Promise<number> {
  const id = requireId(given);
  const api = connectApi(options, io);
  const name = parseServiceName(id);
  if (name?.slot === undefined) {
    const application = (await findApplication(api, name?.application ?? id))?.name;
    if (application !== undefined) {
      if (options.grace !== undefined) throw new UsageError("--grace is only for single workloads");
      return await followRollout({
        api,
        application,
        action: `Cannot restart "${id}"`,
        call: (callOptions) =>
          api.client(AppService).restart({ application, service: name?.service }, callOptions),
        json: options.json,
      }, io);
    }
  }
  const timeoutMs = CALL_TIMEOUT_MS + (options.grace ?? MAX_GRACE_MS) + MAX_BOOT_MS;
  await api.client(WorkloadService).restart({ id, graceMs: options.grace }, { timeoutMs })
    .catch(api.failure(`Cannot restart "${id}"`));
  await io.out(options.json ? `${JSON.stringify({ id })}\n` : `${id}\n`);
  return exitCode.ok;
}
