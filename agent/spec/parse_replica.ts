import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import { inRange, invalid } from "./invalid.ts";
import { MAX_ALIASES, MAX_REPLICAS } from "./limits.ts";
import type { ReplicaSpec, WorkloadSpec } from "./spec.ts";

const APPLICATION = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;
const SERVICE = /^[a-zA-Z0-9][a-zA-Z0-9._-]{0,62}$/;
const SLOT_ID = /^[0-9a-f]{12,24}$/;
const ALIAS = /^[a-z0-9_]([a-z0-9_.-]{0,251}[a-z0-9_])?$/;

/** Validates the fields of a spawn request that describe a replica of an application. Throws `invalid`. */
export function parseReplica(
  { replica, ownPorts, ports, aliases }: VmSpawnRequest,
): Pick<WorkloadSpec, "replica" | "ownPorts" | "aliases"> {
  const other = ownPorts.find((port) => !(port in ports));
  if (other !== undefined) throw invalid("own_ports", String(other), "it is none of the host ports");
  if (aliases.length > MAX_ALIASES) {
    throw invalid("aliases", String(aliases.length), `at most ${MAX_ALIASES} names`);
  }
  for (const alias of aliases) {
    if (!ALIAS.test(alias)) throw invalid("aliases", alias, "it must be a host name in lower case");
  }
  return { ...(replica !== undefined && { replica: parse(replica) }), ownPorts, aliases };
}

function parse(
  { application, service, slot, slotId, sticky: isSticky, sharers }: NonNullable<VmSpawnRequest["replica"]>,
): ReplicaSpec {
  if (!APPLICATION.test(application)) {
    throw invalid("replica", application, "the name of an application is 1 to 63 of a-z, 0-9 and -");
  }
  if (!SERVICE.test(service)) {
    throw invalid("replica", service, "the name of a service is 1 to 63 of letters, digits, ., _ and -");
  }
  if (!SLOT_ID.test(slotId)) throw invalid("replica", slotId, "a slot id is 12 to 24 hex digits");
  inRange(slot, { field: "replica", min: 1, max: MAX_REPLICAS, what: "slot" });
  return { application, service, slot, slotId, isSticky, sharers };
}
