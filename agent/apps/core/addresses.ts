import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { serviceLabel } from "../../cluster/core/routing/service_plan.ts";
import { type Address, addressesOf, isOfDomain } from "../../scheduling/placement/uniqueness.ts";
import { overlap, parseHostPorts } from "../../spec/ports.ts";
import { parseSpawn, type WorkloadSpec } from "../../spec/mod.ts";
import { replicaCount } from "./releases.ts";

/** Parses the template of a service. Throws `invalid` if it is malformed. */
export function specOf({ template }: Service): WorkloadSpec {
  return parseSpawn(template, { nodeName: template.node, reservedPorts: new Set(), isService: true });
}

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
  // A service without replicas keeps its domains, so reserve them too. Skip the check for duplicates, because
  // an active service may have the same domains, as in a blue-green deployment.
  for (const service of services.filter((each) => !active.includes(each))) {
    for (const address of addressesOf(specOf(service)).filter(isOfDomain)) {
      owners.set(`${address.kind}/${address.value}`, { address, service: service.name });
    }
  }
  const shared = [...owners.values()].map(({ address }) => address);
  const ports = shared.filter(({ kind }) => kind.endsWith("port")).map(({ value }) => ({
    value,
    ...parseHostPorts(value),
  }));
  const clash = ports.find((a) => ports.some((b) => a !== b && overlap(a, b)));
  if (clash !== undefined) {
    throw new Error(`port ${clash.value} is used by two services, but cannot be shared`);
  }
  return [{ kind: "name", value: name }, ...shared];
}
