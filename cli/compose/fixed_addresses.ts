/**
 * Services cannot have fixed IP addresses. A Compose file that asks for one still works, unless another
 * setting relies on that address.
 */

import { resolve } from "node:path";
import { printable } from "../output/mod.ts";
import type { ReadService } from "./dependencies.ts";
import { mountedSettings, type Setting } from "./mounted_settings.ts";
import type { Project } from "./service_draft.ts";
import { entriesOf, entryOf, invalid, itemsOf, type Mapping, textOf, type Value } from "./value.ts";

/** Compose keys with which a service asks for a fixed IP address in a network. */
export const ADDRESS_KEYS = ["ipv4_address", "ipv6_address"];

/**
 * Throws `UsageError` if a setting of the project, or a configuration file that it mounts, relies on a fixed service address, gateway address or
 * subnet.
 */
export function refuseNamedAddresses(services: readonly ReadService[], project: Project): void {
  const { model } = project;
  const fixed = services.flatMap((service) => fixedAddressesOf(service, model));
  if (fixed.length === 0) return;
  const settings = [...services.flatMap(settingsOfService), ...settingsIn(entryOf(model, "configs"))];
  const files = settingsInFiles(project);
  for (const { value, instead } of fixed) {
    const address = textOf(value);
    const user = [...settings, ...files].find(({ text }) => namesAddress(text, address));
    if (user === undefined) continue;
    const reason = `fixed IP addresses are not supported, but ${printable(user.path)} relies on ${
      printable(address)
    }`;
    if (files.includes(user)) {
      throw invalid(value, `${reason}; ${instead}, or remove this key if nothing needs it`);
    }
    throw invalid(value, `${reason}; ${/\.dns($|\[)/.test(user.path) ? INSTEAD_OF_DNS : instead}`);
  }
}

/** Whether `text` contains exactly this address or subnet. For example, 10.0.0.1 does not match 10.0.0.12. */
export function namesAddress(text: string, address: string): boolean {
  return address !== "" && new RegExp(`(?<![\\w.])${RegExp.escape(address)}(?!\\w|\\.\\d)`, "i").test(text);
}

/** Remedies for a setting that contains a network's gateway address or subnet. */
export const INSTEAD_OF_GATEWAY = "use a name that extra_hosts maps to host-gateway instead";
export const INSTEAD_OF_SUBNET = "write the ranges of the agents' --subnet and --subnet-pool there instead";
const INSTEAD_OF_DNS = "remove that entry, and the service resolves names as its node does";

function fixedAddressesOf({ section, service }: ReadService, model: Mapping) {
  const networks = entriesOf(entryOf(section, "networks"));
  const ranges = (networks.size > 0 ? [...networks.keys()] : ["default"])
    .flatMap((key) => itemsOf(entryOf(entryOf(entryOf(entryOf(model, "networks"), key), "ipam"), "config")));
  const find = (parents: readonly Value[], { key, instead }: { key: string; instead: string }) =>
    parents.flatMap((parent) => entryOf(parent, key) ?? []).map((value) => ({ value, instead }));
  return [
    ...ADDRESS_KEYS.flatMap((key) =>
      find([...networks.values()], { key, instead: `use the name ${service.name} instead` })
    ),
    ...find(ranges, { key: "gateway", instead: INSTEAD_OF_GATEWAY }),
    ...find(ranges, { key: "subnet", instead: INSTEAD_OF_SUBNET }),
  ];
}

function settingsOfService({ section, service }: ReadService): Setting[] {
  const own = [...entriesOf(section)].flatMap(([key, value]) => key === "networks" ? [] : settingsIn(value));
  // Take the environment variables from the service's spawn request template, because it also has those from
  // env files.
  const variables = service.template.env.map((text) => ({
    path: `the variable ${text.split("=", 1)[0]} of ${service.name}`,
    text,
  }));
  return [...own, ...variables];
}

/** Reads only inside the project's directory, because other files need the user's consent. */
function settingsInFiles({ model, localMounts, reaches }: Project): Setting[] {
  const configs = [...entriesOf(entryOf(model, "configs")).values()].flatMap((each) =>
    entryOf(each, "file") ?? []
  );
  const paths = [
    ...localMounts.map(({ path }) => path),
    ...configs.map((file) => resolve(file.source.folder, textOf(file))).filter((path) =>
      reaches.readFiles.has(path)
    ),
  ];
  return [...new Set(paths)].filter((path) => reaches.isInProject(path)).flatMap(mountedSettings);
}

function settingsIn(value: Value | undefined): Setting[] {
  if (value === undefined) return [];
  if (value.kind === "scalar") return [{ path: value.path, text: String(value.value) }];
  return (value.kind === "list" ? value.items : [...value.entries.values()]).flatMap(settingsIn);
}
