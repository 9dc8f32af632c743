import { inLease, NO_TIMEOUT } from "../containerd/client.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { prepareWithRetry } from "../containerd/retries.ts";
import { RuntimeError } from "../lib/errors.ts";
import { TRIAL_ID } from "../network/contract.ts";
import type { EngineContext } from "./context.ts";
import { Creation } from "./create.ts";
import { removeContainer } from "./remove.ts";
import { createLease, deleteLease, newLeaseId } from "./snapshot.ts";
import { probeSpec } from "./probe_spec.ts";

/**
 * Standard path of the C library's dynamic loader. It is the only program that every node has and that needs
 * no other file.
 */
const LOADER = Deno.build.arch === "aarch64" ? "/lib/ld-linux-aarch64.so.1" : "/lib64/ld-linux-x86-64.so.2";

const SPEC = probeSpec({ id: TRIAL_ID, image: TRIAL_ID, args: ["/program", "--version"], hostname: "trial" });

/**
 * Runs a test container through the same steps as a workload, with containerd, a writable layer and a
 * network, and then removes it. The image is an empty layer, into which one program of the host is mounted.
 * The caller must hold the lock on {@linkcode TRIAL_ID}. Throws the error of the step that fails.
 */
export async function runTrial(engine: EngineContext, signal: AbortSignal): Promise<void> {
  const { client, io } = engine;
  const leaseId = newLeaseId(TRIAL_ID);
  const chainId = `${leaseId}-image`;
  const context = trialContext(engine, chainId);
  const remove = async () => {
    await removeContainer(context, TRIAL_ID, { graceMs: 0 });
    await io.removeLogs(({ id }) => id === TRIAL_ID);
  };
  await remove(); // first remove any test container that a killed agent has left behind
  await createLease(context, { leaseId, signal });
  try {
    await createEmptyLayer(context, { chainId, leaseId });
    await new Creation(context, SPEC, { signal }).run();
    const { exitStatus } = await client.tasks.wait(
      { containerId: TRIAL_ID },
      { signal, timeoutMs: NO_TIMEOUT },
    );
    if (exitStatus !== 0) {
      throw new RuntimeError("failed", `the test container exited with code ${exitStatus}`);
    }
  } finally {
    // If this removal fails, garbage collection removes what is left of the test container.
    await remove();
    await ignoreNotFound(client.snapshots.remove({ snapshotter: context.snapshotter, key: chainId }));
    await deleteLease(context, leaseId);
  }
}

/**
 * Returns the engine context for the test container that checks the runtime. The context needs no image store
 * and no volume, and keeps no metrics.
 */
function trialContext(engine: EngineContext, chainId: string): EngineContext {
  const program = { type: "bind", source: LOADER, destination: SPEC.args[0], options: ["bind", "ro"] };
  const { mounts } = engine;
  return {
    ...engine,
    images: { ensure: () => Promise.resolve({ name: TRIAL_ID, digest: "", chainId, config: {} }) },
    mounts: {
      prepare: () => Promise.resolve({ mounts: [program], undo: () => Promise.resolve() }),
      writableVolumes: mounts.writableVolumes.bind(mounts),
      requireMounted: mounts.requireMounted.bind(mounts),
    },
    metrics: { keepLast: () => Promise.resolve(), expectStart() {} },
  };
}

async function createEmptyLayer(
  { client, snapshotter }: EngineContext,
  { chainId, leaseId }: { chainId: string; leaseId: string },
): Promise<void> {
  const key = `${chainId}-draft`;
  await prepareWithRetry(() => client.snapshots.prepare({ snapshotter, key }, inLease(leaseId)));
  await client.snapshots.commit({ snapshotter, key, name: chainId }, inLease(leaseId));
}
