/**
 * Translates between our messages and those of the upstream Go implementation, at its commit fc7c7c8.
 *
 * Upstream numbers its fields below 100. Published states must not contain its newer ones, because 0.6.0 would
 * encode them last and compute another digest. So a request's `runtime`, `group_id` and `role` become fields of
 * ours on arrival, and a state's `ip`, `swarm_id` and `role` are filled only on the way out.
 */

import { create, isFieldSet, type Message } from "@bufbuild/protobuf";
import { BinaryReader, BinaryWriter, WireType } from "@bufbuild/protobuf/wire";
import {
  type RuntimeSelection,
  RuntimeSelectionSchema,
  type VmSpawnRequest,
  VmSpawnRequestSchema,
  type WorkloadState,
} from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { VM_RUNTIME } from "../../runtime/vm/selection.ts";
import { invalid } from "./invalid.ts";

const FIRST_OWN_FIELD = 100;
/** Upstream's numbers of the spawn request's fields that we translate. All are strings. */
const TRANSLATED = { runtime: 7, groupId: 8, role: 9 } as const;
const RUNTIMES = new Map<string, { name: string; options?: Record<string, string> }>([
  ["runc", { name: "runc" }],
  ["firecracker", { name: VM_RUNTIME, options: { provider: "firecracker" } }],
]);
/** Our fields that a Go node need not know: the node that places a workload acts on them, or translates them. */
const IGNORABLE = [
  ...["node", "constraints", "spread", "policy", "policy_json", "request_id", "workload_id", "is_listed"],
  ...["image_digest", "group_id", "role"],
];

/** Throws `invalid` if a request has a field in upstream's range that this agent does not know. */
export function rejectUnknownFields({ $unknown }: Message): void {
  const field = $unknown?.find(({ no }) => no < FIRST_OWN_FIELD);
  if (field === undefined) return;
  throw invalid(`field ${field.no}`, undefined, "this agent does not know it; omit it, or upgrade the agent");
}

/** Returns a spawn request with our fields in place of upstream's. Throws `invalid` for what we cannot honour. */
export function fromUpstream(given: VmSpawnRequest): VmSpawnRequest {
  const runtime = runtimeOf(textOf(given, TRANSLATED.runtime));
  if (runtime && given.runtime) throw invalid("runtime", undefined, "set either field 7 or field 101");
  const groupId = textOf(given, TRANSLATED.groupId) || given.groupId;
  const role = textOf(given, TRANSLATED.role) || given.role;
  for (const [field, value] of [["group_id", groupId], ["role", role]]) {
    if (!/^[\w-]{0,48}$/.test(value)) throw invalid(field, value, 'use up to 48 letters, digits, "-" or "_"');
  }
  if (given.$unknown === undefined) return given;
  const $unknown = given.$unknown.filter(({ no, wireType }) =>
    wireType !== WireType.LengthDelimited || !Object.values<number>(TRANSLATED).includes(no)
  );
  const request = { ...given, ...runtime && { runtime }, groupId, role, $unknown };
  rejectUnknownFields(request);
  return request;
}

/** Returns the JSON of a spawn request with an object in place of upstream's string in `runtime`. Throws `invalid`. */
export function fromUpstreamJson(json: unknown): unknown {
  const { runtime, ...rest } = Object(json);
  if (typeof runtime !== "string") return json;
  const selected = runtimeOf(runtime);
  return selected ? { ...rest, runtime: { name: selected.name, options: selected.options } } : rest;
}

/** Returns the runtime that a Go node reports in a workload's request, if we know it. */
export function reportedRuntime(request: VmSpawnRequest): RuntimeSelection | undefined {
  const name = textOf(request, TRANSLATED.runtime);
  return RUNTIMES.has(name) ? runtimeOf(name) : request.runtime;
}

/** Returns a spawn request with `group_id` and `role` also under upstream's numbers. */
export function toUpstream(request: VmSpawnRequest): VmSpawnRequest {
  const added = (["groupId", "role"] as const).filter((name) => request[name] !== "").map((name) => ({
    no: TRANSLATED[name],
    wireType: WireType.LengthDelimited,
    data: new BinaryWriter().string(request[name]).finish(),
  }));
  return { ...request, $unknown: [...request.$unknown ?? [], ...added] };
}

/** Returns the name of a field that a Go node would ignore although it must not, or undefined if there is none. */
export function ignoredByUpstream(request: VmSpawnRequest): string | undefined {
  const { runtime } = request;
  const isRunc = ["", "runc"].includes(runtime?.name ?? "") &&
    Object.keys(runtime?.options ?? {}).length === 0;
  return VmSpawnRequestSchema.fields.find((field) =>
    field.number >= FIRST_OWN_FIELD && !IGNORABLE.includes(field.name) && isFieldSet(request, field) &&
    !(field.name === "runtime" && isRunc)
  )?.name;
}

/** Returns a workload's state with upstream's `ip`, `swarm_id` and `role`. The result must not be published. */
export function withUpstreamState(state: WorkloadState): WorkloadState {
  const { ip, address, swarmId, role, sourceRequest } = state;
  return {
    ...state,
    ip: ip || address,
    swarmId: swarmId || (sourceRequest?.groupId ?? ""),
    role: role || (sourceRequest?.role ?? ""),
  };
}

function runtimeOf(name: string): RuntimeSelection | undefined {
  const runtime = RUNTIMES.get(name);
  if (runtime === undefined && name !== "") {
    throw invalid(
      "runtime",
      name,
      'as a string it is "runc" or "firecracker"; select others with runtime.name',
    );
  }
  return runtime && create(RuntimeSelectionSchema, structuredClone(runtime));
}

/** Returns the string that a request has in a field that its schema lacks; empty if there is none. */
function textOf({ $unknown }: Message, no: number): string {
  const field = $unknown?.findLast((each) => each.no === no && each.wireType === WireType.LengthDelimited);
  return field === undefined ? "" : new BinaryReader(field.data).string();
}
