/**
 * Checks external networks and volumes, whose settings only Docker knows, by the same rules as the ones that
 * a Compose file defines. Does no I/O.
 */

import type { Service } from "../../../../../proto/gen/hypercore/v1/app_pb.ts";
import { INSTEAD_OF_GATEWAY, INSTEAD_OF_SUBNET, namesAddress } from "../../../../compose/fixed_addresses.ts";
import {
  networkDriverProblem,
  networkOptionProblem,
  normalizedNetworkName,
} from "../../../../compose/service/network_keys.ts";
import { INSTEAD_OF_MOUNTING } from "../../../../compose/service/volumes.ts";
import type { MigrationSource } from "../choices.ts";
import type { DockerNetwork, DockerVolume } from "../../../apps/docker_engine/engine.ts";
import { labelOf } from "../../../apps/docker_engine/project.ts";
import { settingsOf } from "./mentions.ts";

/**
 * Returns why one of the project's external Docker networks or volumes cannot be migrated, with the remedy.
 * Returns undefined if all can. Volumes whose driver is not `local` are left to `moveProblem`.
 */
export function externalProblem(
  application: MigrationSource["application"],
  { project, docker, networks }: Omit<MigrationSource, "application"> & {
    networks: readonly DockerNetwork[];
  },
): string | undefined {
  const services = application.services.filter(({ isDisabled }) => !isDisabled);
  const usersOf = ({ Name }: DockerNetwork) =>
    services.filter(({ template }) => template.networks.includes(normalizedNetworkName(Name)));
  const used = networks.filter((network) => !network.ConfigOnly && usersOf(network).length > 0);
  const mounted = new Set(services.flatMap(({ externalVolumes }) => externalVolumes));
  return [
    ...used.filter((network) => labelOf(network, "project") !== project.name).flatMap((network) => [
      driverProblem(network),
      ...usersOf(network).map((service) => isolationProblem(service, { network, used })),
      addressProblem(network, services),
    ]),
    ...docker.volumes.filter(({ Name }) => mounted.has(Name)).map(volumeProblem),
  ].find((problem) => problem !== undefined);
}

function driverProblem({ Name, Driver, Options }: DockerNetwork): string | undefined {
  const problem = networkDriverProblem(Driver);
  if (problem !== undefined) {
    return `the external network ${Name}: ${problem}. Then remove the network from the Compose files`;
  }
  for (const [option, value] of Object.entries(Options ?? {})) {
    const problem = networkOptionProblem(option, value);
    if (problem === undefined) continue;
    return `the external network ${Name} has the option ${option}=${value}: ${problem}. Then use a network without this option`;
  }
}

/**
 * Returns an error if a service that is isolated in Docker, because all its networks are internal, would get
 * access to the outside after the migration. The Compose files must declare these external networks as
 * internal, because later deployments do not ask Docker.
 */
function isolationProblem(
  { name, template }: Service,
  { network, used }: { network: DockerNetwork; used: readonly DockerNetwork[] },
): string | undefined {
  const internal = used.filter(({ Internal }) => Internal).map(({ Name }) => normalizedNetworkName(Name));
  if (template.internal || !template.networks.every((each) => internal.includes(each))) return undefined;
  return `the external network ${network.Name} is internal, and ${name} would get access to the outside; ` +
    `add "internal: true" beside "external: true" to each external network of ${name}`;
}

function addressProblem({ Name, IPAM }: DockerNetwork, services: readonly Service[]): string | undefined {
  const addresses = (IPAM.Config ?? []).flatMap(({ Gateway = "", Subnet = "" }) => [
    { address: Gateway, instead: INSTEAD_OF_GATEWAY },
    { address: Subnet, instead: INSTEAD_OF_SUBNET },
  ]);
  for (const { place, text } of services.flatMap(settingsOf)) {
    const named = addresses.find(({ address }) => namesAddress(text, address));
    if (named === undefined) continue;
    return `the external network ${Name} will get different IP addresses, but ${place} relies on ${named.address}; ${named.instead}`;
  }
}

/**
 * Returns an error if an external volume has driver options. The message never includes the option `o`, which
 * can contain a password.
 */
function volumeProblem({ Name, Driver, Options }: DockerVolume): string | undefined {
  if (Driver !== "local" || Object.values(Options ?? {}).every((value) => value === "")) return undefined;
  const { type, o: options = "", device } = Options!;
  if (/\br?bind\b/.test(options)) {
    return `the external volume ${Name} is a bind mount of ${device}; mount that path in the services instead of the volume`;
  }
  if (type === "tmpfs") {
    return `the external volume ${Name} is a tmpfs, and would be on the disk; give the services a tmpfs instead of the volume`;
  }
  return `the external volume ${Name} has driver options: ${INSTEAD_OF_MOUNTING}`;
}
