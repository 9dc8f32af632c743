import type { Container } from "../../proto/gen/containerd/services/containers/v1/containers_pb.ts";
import { anyJson, RUNTIME_SPEC_TYPE_URL } from "../containerd/any.ts";
import { ignoreNotFound } from "../containerd/errors.ts";
import { retryWhileUnavailable } from "../containerd/retries.ts";
import { LOG_OWNER_LABEL } from "../contract/logs.ts";
import { EXPENDABLE_DISK_LABEL, KEEP_DISK_LABEL, type RemoveOptions } from "../engine.ts";
import { allDone } from "../lib/async.ts";
import { cannot, RuntimeError } from "../lib/errors.ts";
import { type EngineContext, findContainer, findTask, isAlive } from "./context.ts";
import { keepDisk } from "./kept_disks.ts";
import { killOrphanedProcesses } from "./orphaned_processes.ts";
import {
  decodeLabels,
  decodeRecord,
  type EngineRecord,
  recordLabels,
  setPhase,
  updateLabels,
} from "./record.ts";
import { DEFAULT_STOP_SIGNAL } from "./signals.ts";
import { findSnapshot, removeSnapshot } from "./snapshot.ts";
import { endTask } from "./task.ts";

/** Default time between the stop signal and SIGKILL, in milliseconds. */
export const DEFAULT_GRACE_MS = 5_000;

/**
 * Stops a container and removes everything except its log. With the label {@linkcode KEEP_DISK_LABEL}, the writable layer is kept
 * too. The container's record is removed last, so that garbage collection can find incomplete removals. Idempotent.
 */
export async function removeContainer(
  context: EngineContext,
  id: string,
  options: RemoveOptions = {},
): Promise<void> {
  const { client, network, specs, io, metrics, absenceMs } = context;
  const { signal } = options;
  const step = async (name: string, work: () => Promise<unknown>) => {
    await context.observe?.("remove", name, id);
    await work();
  };
  const container = await retryWhileUnavailable(
    async () =>
      await findContainer(context, id, signal) ?? await createPlaceholderRecord(context, id, signal),
    { signal, absenceMs },
  );
  const record = container && decodeRecord(container);
  context.footprints.forget(id);
  let detaching: Promise<void> | undefined;
  const detach = () => detaching ??= step("network", () => network.detach(id));
  if (container !== undefined) {
    await step(
      "mark",
      () =>
        retryWhileUnavailable(() => ignoreNotFound(setPhase(context, id, { phase: "removing", signal })), {
          signal,
          absenceMs,
        }),
    );
    try {
      await step("stop", () =>
        endTask(context, id, {
          stopSignal: record?.stopSignal ?? DEFAULT_STOP_SIGNAL,
          runtime: record?.options.runtime.name,
          graceMs: options.graceMs ?? DEFAULT_GRACE_MS,
          async beforeDelete(task) {
            options.onExit?.();
            detach().catch(() => {}); // avoids an unhandled rejection; the promise is awaited below
            await metrics.keepLast(id, task);
          },
          signal,
        }));
    } finally {
      await detaching?.catch(() => {}); // Only wait for the network's removal here. If it has failed, a later step throws the error.
    }
  }
  const labels = container === undefined ? {} : decodeLabels(container);
  const keptName = labels[KEEP_DISK_LABEL];
  await allDone([
    detach(),
    step("snapshot", async () => {
      if (keptName !== undefined) await context.ownDisks.shrink(id);
      await context.ownDisks.release(id);
      if (keptName !== undefined) {
        await keepDisk(context, id, {
          name: keptName,
          nowMs: Date.now(),
          owner: labels[LOG_OWNER_LABEL],
          isExpendable: EXPENDABLE_DISK_LABEL in labels,
        });
      } else if (record?.options.diskBytes !== undefined) {
        // Delete the container's disk image now, to free its space at once. If the snapshot cannot be looked
        // up, skip this: removing the snapshot below deletes the image too, or reports the error.
        await context.ownDisks.deleteImage(await findSnapshot(context, id, signal).catch(() => []) ?? []);
      }
      await removeSnapshot(context, id, signal);
    }),
    // Release the container's files, and kill any orphaned shim, which can remain if containerd was killed in
    // the meantime.
    step("files", () =>
      allDone([
        io.release(id, { keepLog: true, labels }),
        specs.release(id),
        context.dockerSockets.release(id),
        context.tmpfsVolumes.release(id),
        context.vms.release(id),
        killOrphanedProcesses(context, id),
      ])),
  ]);
  if (container === undefined) return;
  await step(
    "record",
    () =>
      retryWhileUnavailable(() => ignoreNotFound(client.containers.delete({ id }, { signal })), {
        signal,
        absenceMs,
      }),
  );
}

/**
 * Releases the task, network and loop device of a container whose process has exited. Deleting the task also
 * stops the shim and completes the log. The container's record, snapshot and log are kept. Idempotent.
 */
export async function retireContainer(
  context: EngineContext,
  id: string,
  options: { container: Container; record: EngineRecord; signal: AbortSignal },
): Promise<void> {
  const { container, record, signal } = options;
  const task = await findTask(context, id, signal);
  if (task !== undefined && isAlive(task)) {
    throw cannot(`retire container "${id}"`, "precondition", "it is running");
  }
  await allDone([
    endTask(context, id, {
      stopSignal: record.stopSignal,
      runtime: record.options.runtime.name,
      graceMs: 0,
      process: task,
      beforeDelete: (ended) => context.metrics.keepLast(id, ended),
      signal,
    }),
    context.network.detach(id),
  ]);
  await context.ownDisks.release(id);
  await updateLabels(context, id, { labels: recordLabels({ address: "" }), container, signal });
}

/**
 * Creates a placeholder container record for an orphaned task, because containerd can stop only tasks that
 * have a record. Returns undefined if there is no task.
 */
async function createPlaceholderRecord(
  context: EngineContext,
  id: string,
  signal?: AbortSignal,
): Promise<Container | undefined> {
  const { client } = context;
  const { tasks } = await client.tasks.list({}, { signal });
  if (!tasks.some((task) => task.id === id)) return undefined;
  try {
    const { container } = await client.containers.create(
      {
        container: {
          id,
          labels: recordLabels({ phase: "removing" }),
          runtime: { name: "io.containerd.runc.v2" },
          spec: anyJson(RUNTIME_SPEC_TYPE_URL, {}),
        },
      },
      { signal },
    );
    return container;
  } catch (error) {
    if (error instanceof RuntimeError && error.code === "already-exists") {
      return findContainer(context, id, signal);
    }
    throw error;
  }
}
