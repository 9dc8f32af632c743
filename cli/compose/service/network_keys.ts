import { DOCKER_NAMES } from "../../../agent/spec/labels.ts";
import { isIPv4 } from "node:net";
import { printable } from "../../output/mod.ts";
import { parseNetworkName } from "../../parse/values.ts";
import { externalName } from "./external.ts";
import { readPorts } from "./ports.ts";
import type { KeyReaders, Project, ServiceDraft } from "../service_draft.ts";
import { ADDRESS_KEYS } from "../fixed_addresses.ts";
import type { Wording } from "../notes.ts";
import {
  booleanOf,
  entriesOf,
  entryOf,
  invalid,
  isNull,
  itemsOf,
  parsedBy,
  plain,
  textOf,
  textsOf,
  type Value,
} from "../value.ts";

/**
 * Error text for Compose keys that configure a service's network interface, such as `mac_address`. These keys
 * are not supported.
 */
export const NO_CHOICE_OF_INTERFACE =
  "a service cannot choose this; remove the key, or give it the node's interfaces with network_mode: host";
const INTERFACE_KEYS = ["mac_address", "interface_name", "link_local_ips"];
const INSTEAD_OF_OWN_ADDRESS = "publish its ports, or use network_mode: host";

/** Readers for the Compose keys that configure a service's networks and ports. */
export const NETWORK_KEYS: KeyReaders = {
  ports: readPorts,
  // `expose` opens no ports, because services in the same network can already reach all of each other's
  // ports. The ports are recorded only for the emulated Docker socket, where Traefik uses the lowest one by
  // default.
  expose(value, { project, service }) {
    const ports = [];
    for (const item of itemsOf(value).filter((each) => !isNull(each))) {
      if (/^[0-9]+:[0-9]+(\/(tcp|udp))?$/i.test(textOf(item))) {
        project.notes.detail(item, "it opens no host port, as in Docker; list it in ports for that");
      } else if (!/^$|^[0-9]+(-[0-9]+)?(\/(tcp|udp))?$/i.test(textOf(item))) {
        throw invalid(item, "it is not a port");
      } else if (/\d(\/tcp)?$/i.test(textOf(item))) ports.push(parseInt(textOf(item)));
    }
    if (ports.length > 0) service.privateLabels[DOCKER_NAMES.expose] = ports.join();
  },
  networks(value, { project, service, template }) {
    for (const [key, options] of entriesOf(value)) {
      template.networks.push(networkOf(options, key, project));
      for (const [name, entry] of entriesOf(options)) {
        if (name === "aliases") addAliases(template.aliases, textsOf(entry));
        else if (isNull(entry) || name.startsWith("x-")) continue;
        else if (INTERFACE_KEYS.includes(name)) throw invalid(entry, NO_CHOICE_OF_INTERFACE);
        else if (ADDRESS_KEYS.includes(name)) readFixedAddress(entry, { key, project, service });
        else project.notes.detail(entry, "it has no effect; services reach each other by name");
      }
    }
  },
  // As in Docker, the container's name is also an alias in its networks.
  container_name(value, { template }) {
    addAliases(template.aliases, [textOf(value)]);
  },
  dns(value, { project, template }) {
    for (const item of itemsOf(value)) {
      if (isIPv4(textOf(item)) && template.dns.length < 3) template.dns.push(textOf(item));
      else {
        project.notes.detail(
          item,
          "it has no effect: a service has up to 3 name servers, given by their IPv4 addresses",
        );
      }
    }
    if (template.dns.length === 0 && itemsOf(value).length > 0) {
      throw invalid(value, "give the IPv4 address of a name server");
    }
  },
  dns_search(value, { template }) {
    template.dnsSearch = textsOf(value).filter((domain) => domain !== "");
  },
  // Rejects entries of `external_links` that define an alias, which is unsupported. Other entries need no
  // action: as in Docker, a container on a shared network is reachable by its own name.
  external_links(value) {
    for (const item of itemsOf(value)) {
      const [name, alias = name] = textOf(item).split(":");
      if (alias === name) continue;
      throw invalid(
        item,
        `remove it, and list ${printable(alias)} in the aliases of the other service's network`,
      );
    }
  },
  extra_hosts(value, { template }) {
    template.extraHosts = itemsOf(value).map(textOf);
  },
  links(value, { project }) {
    for (const item of itemsOf(value)) {
      const [name] = textOf(item).split(":");
      if (entryOf(entryOf(project.model, "services"), name) === undefined) {
        throw invalid(item, `there is no service "${printable(name)}"`);
      }
    }
  },
};

/**
 * Adds the default network to a service that names no network. Also adds the aliases that other services define for this service in
 * `links`. As in Docker, a service is internal if all its networks are.
 */
export function completeNetworks({ section, project, template, service }: ServiceDraft, key: string): void {
  if (entryOf(section, "networks") === undefined && entryOf(section, "network_mode") === undefined) {
    template.networks = [networkOf(section, "default", project)];
  }
  markInternal({ section, project, template, service });
  for (const other of entriesOf(entryOf(project.model, "services")).values()) {
    for (const link of itemsOf(entryOf(other, "links"))) {
      const [name, alias] = textOf(link).split(":");
      if (name === key && alias !== undefined) addAliases(template.aliases, [alias]);
    }
  }
  if (key !== service.name) addAliases(template.aliases, [key]);
  template.aliases = template.aliases.filter((alias) => alias !== service.name);
}

function markInternal({ section, project, template }: ServiceDraft): void {
  const { own, ofOthers } = project.internalNetworks;
  const listed = [...entriesOf(entryOf(section, "networks")).keys()];
  const keys = entryOf(section, "network_mode") !== undefined ? [] : listed.length > 0 ? listed : ["default"];
  const declared = keys.filter((key) => isInternal(key, project)).map((key) => {
    const name = networkOf(section, key, project);
    // An external network is internal for other projects only if its owner says so.
    if (externalName(entryOf(entryOf(project.model, "networks"), key)!, key) === undefined) own.add(name);
    return name;
  });
  const undeclared = template.networks.filter((name) => !declared.includes(name));
  template.internal = template.networks.length > 0 && undeclared.every((name) => ofOthers.includes(name));
  if (template.internal && undeclared.length > 0) {
    project.notes.action(
      section,
      `it cannot reach the internet, because another project defines ${undeclared[0]} as internal`,
    );
  }
}

function isInternal(key: string, { model }: Project): boolean {
  const value = entryOf(entryOf(entryOf(model, "networks"), key), "internal");
  return value !== undefined && booleanOf(value);
}

/**
 * Adds a note that a fixed IP address is ignored. Throws if the network is external: it may be a macvlan,
 * where clients outside the project rely on the address.
 */
function readFixedAddress(
  value: Value,
  { key, project, service }: Pick<ServiceDraft, "project" | "service"> & { key: string },
): void {
  const definition = entryOf(entryOf(project.model, "networks"), key);
  if (definition !== undefined && externalName(definition, key) !== undefined) {
    throw invalid(
      value,
      `fixed IP addresses are not supported; remove this key, and let other services use the name ${service.name}; for the LAN, ${INSTEAD_OF_OWN_ADDRESS}`,
    );
  }
  project.notes.action(value, withoutFixedAddress(service.name));
}

function withoutFixedAddress(service: string): Wording {
  return {
    text: `it has no effect; wherever this address is configured, write the name ${service} instead`,
    subject: service,
    sentence: (services) =>
      `fixed addresses have no effect; wherever those of ${services} are configured, write their names instead`,
  };
}

/** Returns why a network with this driver is rejected, and what to do; undefined if the driver is supported. */
export function networkDriverProblem(driver: string): string | undefined {
  if (["", "bridge", "overlay", "default"].includes(driver)) return undefined;
  return `the driver ${
    printable(driver)
  } is not supported, so a service has no address in the LAN; ${INSTEAD_OF_OWN_ADDRESS}`;
}

/**
 * Returns the reason and remedy if an entry of a network's `driver_opts` is rejected, or else undefined.
 * Rejects the options with which Docker restricts who can reach the services.
 */
export function networkOptionProblem(name: string, value: string): string | undefined {
  if (name === "com.docker.network.bridge.host_binding_ipv4" && value !== "0.0.0.0") {
    return "it is not supported; write the address in each entry of ports instead";
  }
  if (name === "com.docker.network.bridge.enable_icc" && /^(0|f|false)$/i.test(value)) {
    return "the services of a network can reach each other; give them separate networks instead";
  }
}

function refuseProtections(options: Value): void {
  for (const [name, entry] of entriesOf(options)) {
    const problem = isNull(entry) ? undefined : networkOptionProblem(name, String(plain(entry)));
    if (problem !== undefined) throw invalid(entry, problem);
  }
}

/** Returns the cluster-wide name of a network that the Compose file defines. */
function networkOf(value: Value, key: string, { name, model, notes }: Project): string {
  const definition = entriesOf(entryOf(model, "networks")).get(key);
  if (definition === undefined && key !== "default") {
    throw invalid(value, "there is no such network in the top-level networks");
  }
  const own = `${name}_${key.replace(/[^A-Za-z0-9_-]/g, "-")}`;
  if (definition === undefined || isNull(definition)) return networkNameOf(value, own);
  const given = entryOf(definition, "name");
  for (const [option, entry] of entriesOf(definition)) {
    if (
      ["name", "external", "attachable", "internal"].includes(option) || isNull(entry) ||
      option.startsWith("x-")
    ) continue;
    if (option === "driver") {
      const problem = networkDriverProblem(textOf(entry));
      if (problem === undefined) continue;
      throw invalid(entry, problem);
    }
    if (option === "driver_opts") refuseProtections(entry);
    notes.detail(entry, "it has no effect; services of a network reach each other by name");
  }
  if (given !== undefined) return networkNameOf(given, textOf(given));
  return networkNameOf(definition, externalName(definition, key) ?? own);
}

/** Returns the cluster-wide form of a network's name in Docker. */
export function networkNameOf(value: Value, name: string): string {
  return parsedBy({ ...value, kind: "scalar", value: normalizedNetworkName(name) }, parseNetworkName);
}

/**
 * Converts a Compose network name to lower case, and replaces its dots with hyphens. Unlike {@linkcode
 * networkNameOf}, does not check that the result is a valid name.
 */
export function normalizedNetworkName(name: string): string {
  return name.toLowerCase().replaceAll(".", "-");
}

function addAliases(aliases: string[], names: readonly string[]): void {
  for (const name of names.map((each) => each.toLowerCase())) {
    if (name !== "" && !aliases.includes(name)) aliases.push(name);
  }
}
