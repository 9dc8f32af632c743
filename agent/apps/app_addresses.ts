import type { Service } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { serviceLabel } from "../cluster/core/service_plan.ts";
import { type Address, addressesOf } from "../placement/uniqueness.ts";
import { specOf } from "./check_application.ts";
import { replicaCount } from "./core/releases.ts";

/**
 * Returns the names and ports that an application reserves in the cluster, so that no other application or workload can use them:
 * its own name, and the host names, domains, volumes and ports of its services. Throws an Error if two services conflict, for
 * example because they have the same domain.
 */
export function applicationAddresses(name: string, services: readonly Service[]): Address[] {
  const owners = new Map<string, { address: Address; service: string }>();
  const add = (address: Address, service: string) => {
    const key = `${address.kind}/${address.value}`;
    const other = owners.get(key);
    const isShared = address.kind === "volume" || address.kind === "HTTP port";
    if (other !== undefined && !isShared) {
      throw new Error(
        `services "${other.service}" and "${service}" both have the ${address.kind} "${address.value}"`,
      );
    }
    owners.set(key, { address, service });
  };
  const active = services.filter((service) => replicaCount(service) > 0);
  for (const service of active) {
    const spec = specOf(service);
    if (spec.ports.length > 0) add({ kind: "name", value: serviceLabel(name, service.name) }, service.name);
    for (const address of addressesOf(spec)) add(address, service.name);
  }
  const shared = [...owners.values()].map(({ address }) => address);
  const clash = shared.find(({ kind, value }) => kind === "HTTP port" && owners.has(`host port/${value}`));
  if (clash !== undefined) {
    throw new Error(`port ${clash.value} belongs to one service, but another has it too`);
  }
  return [{ kind: "name", value: name }, ...shared];
}
