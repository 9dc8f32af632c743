import { constants } from "node:os";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { WorkloadService } from "../../../../proto/gen/hypercore/v1/workload_pb.ts";
import { type Api, CALL_TIMEOUT_MS } from "../../../client/mod.ts";
import { expandNames } from "../../../client/names.ts";
import { UsageError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { printable } from "../../../output/mod.ts";
import { findTargets, perform, type TargetOptions, type Targets } from "./targets.ts";

/**
 * Runs `hypercore kill`. With SIGKILL, the targets stay stopped. Other signals are only delivered, and the
 * restart policy applies.
 */
export async function kill(
  names: readonly string[],
  options: TargetOptions & { signal: string },
  io: Io,
): Promise<number> {
  const given = options.signal.toUpperCase();
  const signal = Object.entries(constants.signals).find(([name, number]) =>
    [name, name.slice(3), `${number}`].includes(given)
  )?.[1];
  if (signal === undefined) {
    throw new UsageError(`--signal: "${printable(options.signal)}" is not a signal such as HUP or 1`);
  }
  const isFinal = signal === constants.signals.SIGKILL;
  const targets = await findTargets(names, { verb: "kill", options, io });
  const workloads = targets.api.client(WorkloadService);
  return await perform(isFinal ? targets : await asReplicas(targets), {
    done: "Sent the signal to",
    onServices: (selection, call) => targets.api.client(AppService).stop({ ...selection, graceMs: 0 }, call),
    async onWorkload(id) {
      // For a job, sending the signal is enough. It need not be marked as stopped, because a job is never
      // restarted.
      if (isFinal && !(await workloads.inspect({ id })).workload?.sourceRequest?.job) {
        await workloads.suspend({ id, graceMs: 0 });
      } else await sendSignal(targets.api, { id, signal });
    },
  });
}

async function asReplicas(targets: Targets): Promise<Targets> {
  const ids = [...targets.ids];
  for (const { application, services } of targets.selections) {
    for (
      const name of services.length === 0 ? [application] : services.map((each) => `${application}/${each}`)
    ) {
      const { workloads } = await expandNames(targets.api, [name]);
      // If an application or service has no replicas, pass its name to the agent anyway, so that the agent
      // reports the error.
      ids.push(...workloads.length === 0 ? [name] : workloads.map(({ id }) => id));
    }
  }
  return { ...targets, selections: [], ids };
}

async function sendSignal(api: Api, { id, signal }: { id: string; signal: number }): Promise<void> {
  async function* messages() {
    yield { request: { case: "start", value: { id } } } as const;
    yield { request: { case: "signal", value: signal } } as const;
    yield { request: { case: "detach", value: true } } as const;
  }
  await Array.fromAsync(api.client(WorkloadService).attach(messages(), { timeoutMs: CALL_TIMEOUT_MS }));
}
