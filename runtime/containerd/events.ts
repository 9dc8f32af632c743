import { create, fromBinary } from "@bufbuild/protobuf";
import { timestampMs } from "@bufbuild/protobuf/wkt";
import {
  ContainerCreateSchema,
  TaskDeleteSchema,
  TaskExitSchema,
  TaskOOMSchema,
} from "../../proto/gen/containerd/events/events_pb.ts";
import type { Envelope } from "../../proto/gen/containerd/services/events/v1/events_pb.ts";
import { sleep } from "../lib/async.ts";
import { backoffMs } from "../lib/backoff.ts";
import { RuntimeError, type RuntimeErrorCode } from "../lib/errors.ts";
import type { Log } from "../lib/log.ts";
import { anyMessage } from "./any.ts";
import type { ContainerdClient } from "./client.ts";

/** An event about a task in the client's containerd namespace. */
export type TaskEvent =
  /**
   * The subscription has become active, for the first time or after a failure. Earlier events may have been missed. This is always
   * the first event.
   */
  | { type: "resync" }
  /** A process has ended: the exec process `execId`, or without `execId` the container's init process. */
  | { type: "exit"; containerId: string; execId?: string; pid: number; exitCode: number; atMs: number }
  | { type: "oom"; containerId: string }
  /** The task no longer exists, e.g. after its shim died. */
  | { type: "delete"; containerId: string };

/** Exponential backoff between attempts to subscribe to events, in milliseconds. */
const RETRY_BACKOFF = { firstMs: 20, maxMs: 1_000 };

/** Codes of retryable errors: containerd is unreachable, so the client subscribes again. */
const RETRIED: ReadonlySet<RuntimeErrorCode> = new Set(["unavailable", "timeout"]);

/**
 * Exponential backoff between the marker events that {@linkcode taskEvents} publishes to detect an active
 * subscription, in milliseconds. The first marker usually arrives just before the subscription is active, and
 * is lost.
 */
const MARKER_BACKOFF = { firstMs: 2, maxMs: 50 };

/**
 * Maximum number of events that are buffered until the subscription is known to be active. Further events are
 * dropped. That is harmless, because the consumer then gets a `resync` event and rereads the state of all
 * tasks.
 */
export const MAX_EARLY_EVENTS = 1_024;

/** Subset of {@linkcode ContainerdClient} that {@linkcode taskEvents} uses. */
export type EventSource = Pick<ContainerdClient, "namespace" | "events">;

/**
 * Streams the task events of the client's namespace until `signal` aborts. After a failure, such as a restart of containerd, it
 * subscribes again and yields `resync`.
 *
 * containerd neither reports when a subscription becomes active nor replays events. Marker events are therefore published until the
 * subscription receives one. From then on, no event is missed.
 */
export async function* taskEvents(
  client: EventSource,
  options: { signal: AbortSignal; log: Log },
): AsyncGenerator<TaskEvent> {
  const { signal, log } = options;
  for (let retries = 0; !signal.aborted; retries++) {
    try {
      for await (const event of subscription(client, signal)) {
        retries = 0;
        yield event;
      }
    } catch (error) {
      if (signal.aborted) return;
      if (!(error instanceof RuntimeError) || !RETRIED.has(error.code)) throw error;
      log.debug("containerd event stream broke", { error: error.message });
    }
    await sleep(backoffMs(retries, RETRY_BACKOFF), signal).catch(() => {});
  }
}

/** Streams the events of one subscription until it fails. */
async function* subscription(client: EventSource, signal: AbortSignal): AsyncGenerator<TaskEvent> {
  const end = new AbortController();
  const scope = AbortSignal.any([signal, end.signal]);
  const marker = `/hypercore/subscribed/${crypto.randomUUID()}`;
  const filters = [`topic~="^/tasks/(exit|oom|delete)$"`, `topic=="${marker}"`]
    .map((filter) => `namespace==${client.namespace},${filter}`);
  const marked = new AbortController();
  const marking = publishUntil(client, marker, AbortSignal.any([scope, marked.signal]));
  // Marker events are published to detect when the subscription is active. If publishing one fails, end the
  // subscription with the same error.
  marking.catch((error) => end.abort(error));
  try {
    const early: TaskEvent[] = [];
    for await (const envelope of client.events.subscribe({ filters }, { signal: scope })) {
      if (envelope.topic === marker) {
        if (marked.signal.aborted) continue;
        marked.abort();
        yield { type: "resync" };
        yield* early.splice(0);
        continue;
      }
      const event = decodeEvent(envelope);
      if (event === undefined) continue;
      if (marked.signal.aborted) yield event;
      else if (early.length < MAX_EARLY_EVENTS) early.push(event);
    }
  } catch (error) {
    throw end.signal.aborted ? end.signal.reason : error;
  } finally {
    marked.abort();
    end.abort();
    await marking.catch(() => {});
  }
}

async function publishUntil(client: EventSource, topic: string, signal: AbortSignal): Promise<void> {
  for (let retries = 0; !signal.aborted; retries++) {
    try {
      await client.events.publish({ topic, event: MARKER }, { signal });
      await sleep(backoffMs(retries, MARKER_BACKOFF), signal);
    } catch (error) {
      if (!signal.aborted) throw error;
    }
  }
}

/**
 * Payload of a dummy event that the agent sends through containerd. When the event comes back, the agent
 * knows that its subscription is active. The payload imitates a container creation, because containerd
 * accepts only known types.
 */
const MARKER = anyMessage(
  ContainerCreateSchema,
  create(ContainerCreateSchema, { id: "hypercore-subscribed" }),
);

function decodeEvent(envelope: Envelope): TaskEvent | undefined {
  const value = envelope.event?.value;
  if (value === undefined) return undefined;
  switch (envelope.event?.typeUrl) {
    case "containerd.events.TaskExit": {
      const exit = fromBinary(TaskExitSchema, value);
      return {
        type: "exit",
        containerId: exit.containerId,
        ...(exit.id !== exit.containerId && { execId: exit.id }),
        pid: exit.pid,
        exitCode: exit.exitStatus,
        atMs: exit.exitedAt ? timestampMs(exit.exitedAt) : 0,
      };
    }
    case "containerd.events.TaskOOM":
      return { type: "oom", containerId: fromBinary(TaskOOMSchema, value).containerId };
    case "containerd.events.TaskDelete": {
      const { containerId, id } = fromBinary(TaskDeleteSchema, value);
      return id === "" || id === containerId ? { type: "delete", containerId } : undefined;
    }
    default:
      return undefined;
  }
}
