import type { MessageInitShape } from "@bufbuild/protobuf";
import type { CreateTaskRequestSchema } from "../../proto/gen/containerd/services/tasks/v1/tasks_pb.ts";
import type { Mount } from "../../proto/gen/containerd/types/types_pb.ts";
import { RuntimeError } from "../lib/errors.ts";
import { runCommand } from "../lib/command.ts";
import type { EngineContext } from "./context.ts";
import { setCpuWeight } from "./cpu_weight.ts";
import { endLostProcesses } from "./lost_processes.ts";
import type { EngineRecord } from "./record.ts";

/** Timeout of calls that start a runtime, milliseconds; long, because VMs start slowly. */
export const TASK_TIMEOUT_MS = 120_000;

const UMOUNT_TIMEOUT_MS = 10_000;

/**
 * Creates the container's task and returns the pid of its init process. If the bundle directory of an earlier task still exists,
 * for example because its shim was killed, removes the directory and retries.
 */
export async function createTask(
  context: Pick<
    EngineContext,
    "client" | "runtimeStateRoot" | "timeSlices" | "cgroupMoves" | "log" | "onRuntimeFailure"
  >,
  request: MessageInitShape<typeof CreateTaskRequestSchema> & { containerId: string; rootfs: Mount[] },
  { hasShortSlices, signal }: Pick<EngineRecord, "hasShortSlices"> & { signal: AbortSignal },
): Promise<number> {
  const { client, log } = context;
  const { containerId: id } = request;
  using _moves = context.cgroupMoves.hold();
  const create = async () => {
    const { pid } = await client.tasks.create(request, { signal, timeoutMs: TASK_TIMEOUT_MS });
    setCpuWeight(client.namespace);
    if (hasShortSlices) context.timeSlices.shorten(pid);
    return pid;
  };
  try {
    return await create();
  } catch (error) {
    const bundle = leftoverBundle(error, { namespace: client.namespace, id });
    if (bundle === undefined) {
      if (mayBeOfRuntime(error)) await context.onRuntimeFailure?.();
      throw error;
    }
    log.warn("removing the directory of an earlier task", { id, bundle });
    await endLostProcesses(context, id, { isOurs: true });
    await removeBundle(bundle);
    return await create();
  }
}

/** Reports whether the OCI runtime has failed for another reason than a missing command of the image. */
function mayBeOfRuntime(error: unknown): boolean {
  return error instanceof RuntimeError && error.message.includes("OCI runtime") &&
    !error.message.includes('exec: "');
}

/**
 * Returns the path of the leftover bundle directory that caused containerd's error. Undefined for other errors, or if the directory
 * does not belong to this container.
 */
export function leftoverBundle(
  error: unknown,
  owner: { namespace: string; id: string },
): string | undefined {
  if (!(error instanceof RuntimeError)) return undefined;
  const path = /mkdir (\/.+): file exists$/.exec(error.message)?.[1];
  return path?.endsWith(`/io.containerd.runtime.v2.task/${owner.namespace}/${owner.id}`) ? path : undefined;
}

/**
 * Unmounts everything below a task's bundle directory, then removes the directory. Throws `failed` if a mount remains, because the
 * removal would delete the mounted files.
 */
async function removeBundle(path: string): Promise<void> {
  for (const args of (await mountsBelow(path)).reverse().map((mount) => ["--", mount])) {
    await runCommand({ program: "umount", args, timeoutMs: UMOUNT_TIMEOUT_MS });
  }
  const [mounted] = await mountsBelow(path);
  if (mounted !== undefined) {
    throw new RuntimeError("failed", `Cannot remove "${path}": "${mounted}" is still mounted`);
  }
  try {
    await Deno.remove(path, { recursive: true });
  } catch (error) {
    // containerd has removed it in the meantime.
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

async function mountsBelow(path: string): Promise<string[]> {
  const lines = (await Deno.readTextFile("/proc/self/mountinfo")).split("\n");
  return lines.map((line) => line.split(" ")[4] ?? "").filter((point) => point.startsWith(`${path}/`));
}
