import { parseServiceName } from "../../../agent/spec/replica_name.ts";
import { ClusterAdminService, type ClusterEvent } from "../../../proto/gen/hypercore/v1/cluster_pb.ts";
import { apiError, connectApi } from "../../client/mod.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatTime, printable } from "../../output/mod.ts";
import { WorkloadNames } from "../../client/names.ts";
import { resolveNames } from "../project.ts";

/**
 * Runs `hypercore events [ID…]` until it is interrupted. Prints all cluster events, or only those about the given workloads and
 * applications. With `--json`, prints one object per line.
 */
export async function events(
  words: readonly string[],
  options: ClientOptions & { json?: true },
  io: Io,
): Promise<number> {
  const given = words.length === 0 ? [] : await resolveNames(words, { options, io, isReadOnly: true });
  const api = connectApi(options, io);
  const names = new WorkloadNames(api);
  using interrupt = untilInterrupted(io);
  try {
    if (given.length > 0) requireKnown(given, await names.read());
    for await (const event of api.client(ClusterAdminService).watchCluster({}, interrupt.callOptions)) {
      if (given.length > 0 && !await concerns(event, given, names)) continue;
      await io.out(`${options.json ? JSON.stringify(eventJson(event)) : await line(event, names)}\n`);
    }
  } catch (error) {
    if (!interrupt.signal.aborted) throw apiError("Cannot follow the cluster's events", api, error);
  }
  return exitCode.ok;
}

/** Throws if an argument matches no workload. */
function requireKnown(given: readonly string[], names: ReadonlyMap<string, string>): void {
  const unknown = given.find((one) => !names.entries().some(([id, name]) => isOneOf([one], id, name)));
  if (unknown === undefined) return;
  throw new CommandError(
    `Cannot follow the events of "${unknown}": there is no such workload or application`,
  );
}

/** Reports whether an event is about one of the given workloads, services or applications. */
async function concerns(
  { event }: ClusterEvent,
  given: readonly string[],
  names: WorkloadNames,
): Promise<boolean> {
  if (event.case === "workload") return isOneOf(given, event.value.id, await names.of(event.value.id));
  if (event.case !== "note") return false;
  // Notes are plain text, in which names appear in quotation marks.
  return given.some((one) => event.value.includes(`"${one}"`) || event.value.includes(`"${one}/`));
}

function isOneOf(given: readonly string[], id: string, name: string): boolean {
  const replica = parseServiceName(name);
  const groups = replica ? [replica.application, `${replica.application}/${replica.service}`] : [];
  return [id, name, ...groups].some((each) => given.includes(each));
}

function eventJson({ atMs, node, event }: ClusterEvent) {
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
  const { at, node, kind, what, id, ...rest } = { id: undefined, ...eventJson(event) };
  const words = [at, node || "-", kind, what, id && await names.of(id), ...Object.values(rest)];
  return words.filter((word) => word !== undefined && word !== "").map((word) => printable(word)).join("  ");
}
