import { ClusterService } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { MAX_GRACE_MS } from "../../../agent/spec/limits.ts";
import { apiError, CALL_TIMEOUT_MS, connectApi } from "../../client/mod.ts";
import { exitCode } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { type ClientOptions, requireId } from "../../options/mod.ts";
import { volumesJson, volumesText } from "../../output/volume_outcomes.ts";

/** Maximum number of workloads that are stopped at the same time. */
const MAX_PARALLEL = 16;

/** Runs `hypercore stop ID…`. Stops and removes workloads. If one cannot be stopped, continues with the others. */
export async function stop(
  given: readonly string[],
  options: ClientOptions & { grace?: number; volumes?: true; json?: true },
  io: Io,
): Promise<number> {
  const ids = given.length === 0 ? [requireId(undefined)] : given.map(requireId);
  const api = connectApi(options, io);
  // Without `--grace`, the workload's own grace period applies, which is at most MAX_GRACE_MS.
  const timeoutMs = CALL_TIMEOUT_MS + (options.grace ?? MAX_GRACE_MS);
  let code: number = exitCode.ok;
  const pending = ids.values();
  const stopPending = async () => {
    for (const id of pending) {
      const request = { id, graceMs: options.grace, removeVolumes: options.volumes };
      try {
        const node = await api.client(ClusterService).stop(request, { timeoutMs });
        const volumes = node.volumes.length > 0 ? volumesJson(node.volumes) : undefined;
        await io.out(
          options.json ? `${JSON.stringify({ id, node: node.name || node.id, volumes })}\n` : `${id}\n`,
        );
        // Standard output has only ids, for scripts.
        if (!options.json) await io.err(volumesText(node.volumes));
      } catch (error) {
        code = exitCode.failed;
        await io.err(`hypercore: ${apiError(`Cannot stop "${id}"`, api, error).message}\n`);
      }
    }
  };
  await Promise.all(Array.from({ length: MAX_PARALLEL }, stopPending));
  return code;
}
