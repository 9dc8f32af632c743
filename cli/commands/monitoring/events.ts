import { isPartOf } from "../../../agent/spec/replica_name.ts";
import type { ClusterEvent } from "../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import { ClusterAdminService } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { HistoryService } from "../../../proto/gen/hypercore/v1/history_pb.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { findApplication, WorkloadNames } from "../../client/names.ts";
import { CommandError, UsageError } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTime, printable } from "../../output/mod.ts";
import { resolveNames } from "../../current_project/mod.ts";

/** Number of past events to request, which is the maximum that the agent returns. */
const PAST_EVENTS = 10_000;
/** Longest delay that `setTimeout` supports, in milliseconds. */
const LONGEST_TIMER_MS = 2 ** 31 - 1;

/** Options of `hypercore events`. `since` and `until` are in milliseconds since the epoch. */
type EventsOptions = ClientOptions & {
  json?: true;
  since?: number;
  until?: number;
  allApps?: true;
};

interface Reading {
  given: readonly string[];
  options: EventsOptions;
  api: Api;
  names: WorkloadNames;
  io: Io;
}

/**
 * Runs `hypercore events [ID…]`. Prints all cluster events, or only those about the given workloads and applications: from now or
 * `--since` on, until `--until` or an interrupt. With `--json`, prints one object per line.
 */
export async function events(words: readonly string[], options: EventsOptions, io: Io): Promise<void> {
  const { since, until } = options;
  if (since !== undefined && until !== undefined && until < since) {
    throw new UsageError("--until is before --since; a duration such as 1h means that long ago");
  }
  const given = words.length === 0 && options.allApps
    ? []
    : await resolveNames(words, { options, io, isReadOnly: true });
  const api = connectApi(options, io);
  const reading = { given, options, api, names: new WorkloadNames(api), io };
  if (until === undefined || until > Date.now()) await followEvents(reading);
  else await print(await readPast(reading), reading);
}

async function followEvents(reading: Reading): Promise<void> {
  const { given, options: { since, until = Infinity }, api, names, io } = reading;
  using interrupt = untilInterrupted(io);
  const end = new AbortController();
  const signal = AbortSignal.any([interrupt.signal, end.signal]);
  const timer = until - Date.now() < LONGEST_TIMER_MS
    ? setTimeout(() => end.abort(), until - Date.now())
    : undefined;
  try {
    if (since === undefined) await requireKnown(reading, "follow");
    // Open the live stream before reading past events, so that no event is missed in between.
    const stream = api.client(ClusterAdminService).watchCluster({}, { ...interrupt.callOptions, signal })
      [Symbol.asyncIterator]();
    let next = stream.next();
    next.catch(() => {}); // Errors surface when `next` is awaited below.
    const past = since === undefined ? [] : await readPast(reading);
    await print(past, reading);
    const keyOf = ({ atMs, node, name, event }: ClusterEvent) => `${atMs} ${node} ${name} ${event.case}`;
    const printed = new Set(past.map(keyOf));
    for (let result = await next; !result.done; result = await (next = stream.next())) {
      const event = result.value;
      if (printed.has(keyOf(event)) || event.atMs < (since ?? 0)) continue;
      if (given.length === 0 || await concerns(event, given, names)) await print([event], reading);
    }
  } catch (error) {
    if (!signal.aborted) throw apiError("Cannot follow the cluster's events", api, error);
  } finally {
    // Deno loads the code of its timers on first use, which takes several milliseconds.
    if (timer !== undefined) clearTimeout(timer);
    end.abort();
  }
}

async function readPast(reading: Reading): Promise<ClusterEvent[]> {
  const { given, options: { since = 0, until = 0 }, api, io } = reading;
  const request = { names: [...given], sinceMs: BigInt(since), untilMs: BigInt(until), limit: PAST_EVENTS };
  const { events, truncated } = await api.client(HistoryService).listEvents(request)
    .catch(api.failure("Cannot read past events"));
  // If no events were found, check that the names on the command line exist. A name that has events needs no
  // check: it is valid even if its workload is gone.
  if (events.length === 0) await requireKnown(reading, "find");
  if (truncated) {
    await io.err(
      `warning: these are the newest ${events.length} events; for earlier ones, add ${commandLine`--until ${
        formatTime(events[0].atMs)
      }`}\n`,
    );
  }
  return events;
}

async function print(events: readonly ClusterEvent[], { options, names, io }: Reading): Promise<void> {
  let text = "";
  for (const event of events) {
    text += `${options.json ? JSON.stringify(eventJson(event)) : await line(event, names)}\n`;
  }
  if (text !== "") await io.out(text);
}

/** Throws if an argument matches no workload and no application. */
async function requireKnown({ given, api, names }: Reading, verb: string): Promise<void> {
  if (given.length === 0) return;
  const known = await names.read().catch(api.failure("Cannot list the workloads"));
  for (const one of given) {
    if (known.entries().some(([id, name]) => one === id || isPartOf(name, one))) continue;
    if (!one.includes("/") && await findApplication(api, one) !== undefined) continue;
    throw new CommandError(`Cannot ${verb} the events of "${one}": there is no such workload or application`);
  }
}

/** Reports whether an event is about one of the given workloads, services or applications. */
async function concerns(
  { name, event }: ClusterEvent,
  given: readonly string[],
  names: WorkloadNames,
): Promise<boolean> {
  if (event.case === "workload") {
    const known = name || await names.of(event.value.id);
    return given.some((one) => one === event.value.id || isPartOf(known, one));
  }
  if (event.case !== "note") return false;
  // A note can mention more than its subject, so also search its text for the name in quotation marks.
  return given.some((one) =>
    isPartOf(name, one) || event.value.includes(`"${one}"`) || event.value.includes(`"${one}/`)
  );
}

function eventJson({ atMs, node, name, event }: ClusterEvent) {
  const at = formatTime(atMs);
  switch (event.case) {
    case "member":
      return { at, node, kind: "member", what: event.value };
    case "workload":
      return {
        at,
        node,
        kind: "workload",
        what: event.value.type,
        id: event.value.id,
        name: name || undefined,
        detail: event.value.detail,
      };
    case "user":
      return { at, node, kind: "user", what: event.value.name, ...payloadJson(event.value.payload) };
    case "note":
      return { at, node, kind: "note", what: event.value };
    case undefined:
      return { at, node, kind: "unknown", what: "" };
  }
}

/** Returns a payload as text, or as base64 if it is not UTF-8. */
function payloadJson(payload: Uint8Array): { payload: string } | { payloadBase64: string } {
  try {
    return { payload: new TextDecoder("utf-8", { fatal: true }).decode(payload) };
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    return { payloadBase64: payload.toBase64() };
  }
}

async function line(event: ClusterEvent, names: WorkloadNames): Promise<string> {
  const { at, node, kind, what, id, name, ...rest } = { id: undefined, name: undefined, ...eventJson(event) };
  const words = [at, node || "-", kind, what, id && (name ?? await names.of(id)), ...Object.values(rest)];
  return words.filter((word) => word !== undefined && word !== "").map((word) => printable(word)).join("  ");
}
