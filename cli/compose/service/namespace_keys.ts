import { hasHostUsers, idleCapabilities } from "../../../agent/spec/host/host_privileges.ts";
import { hasOwnNetwork, INTERNET_ONLY, isOwnSysctl } from "../../../agent/spec/namespaces.ts";
import { printable } from "../../output/mod.ts";
import { implyDependency, type ReadService } from "../dependencies.ts";
import { entriesOf, entryOf, invalid, itemsOf, textOf, type Value } from "../value.ts";
import { networkNameOf } from "./network_keys.ts";
import type { KeyReaders, Project, ServiceDraft } from "../service_draft.ts";

/**
 * Matches the devices that all users of a node may open by default. A service can use these devices even
 * though it runs in a user namespace.
 */
const OPEN_DEVICES = /^\/dev\/(net\/tun|fuse|null|zero|full|u?random)(:|$)/;

/**
 * Capabilities that many Compose files request as a precaution, such as those of WireGuard and Pi-hole. Each
 * maps to a hint on how the node does the job instead.
 */
const LEFT_TO_NODE: ReadonlyMap<string, string> = new Map([
  ["SYS_MODULE", "load missing kernel modules on the nodes"],
  ["SYS_TIME", "the nodes set their own clocks"],
]);
const KERNEL_MODULES = /^(\/usr)?\/lib\/modules\/?$/;

/** Readers for the Compose keys by which a service shares namespaces with its node or with another service. */
export const NAMESPACE_KEYS: KeyReaders = {
  network_mode(value, { section, project, template }) {
    if (entriesOf(entryOf(section, "networks")).size > 0) {
      throw invalid(value, "network_mode and networks cannot be used together");
    }
    template.networkMode = networkModeOf(value, { project, trail: [section] });
    if (isNetworkName(textOf(value))) template.networks = [networkNameOf(value, textOf(value))];
  },
  pid: namespaceReader("pid", ["private"]),
  ipc: namespaceReader("ipc", ["private", "shareable", "none"]),
  uts: namespaceReader("uts", ["private"]),
  cgroup: namespaceReader("cgroup", ["private"]),
};

/**
 * Drops the settings that have no effect in a service's namespaces, such as `ports` with host networking.
 * Adds a note for each.
 */
export function completeNamespaces(draft: ServiceDraft): void {
  const { section, project: { notes }, template } = draft;
  const drop = (key: string, { fields, reason }: { fields: Partial<typeof template>; reason: string }) => {
    const value = entryOf(section, key);
    if (value === undefined) return;
    notes.detail(value, `it has no effect: ${reason}`);
    Object.assign(template, fields);
  };
  const { networkMode } = template;
  if (networkMode === "host" || networkMode === "none") {
    const reason = networkMode === "host"
      ? "the service uses the host network"
      : "the service has no network";
    drop("ports", { fields: { ports: {}, publish: [], ownPorts: [], http2Ports: [] }, reason });
  } else if (!hasOwnNetwork(template)) {
    const reason = "the service shares another service's network, and uses the other service's setting";
    drop("hostname", { fields: { hostname: "" }, reason });
    drop("dns", { fields: { dns: [] }, reason });
    drop("dns_search", { fields: { dnsSearch: [] }, reason });
    drop("extra_hosts", { fields: { extraHosts: [] }, reason });
  }
  const opening = "only after you run this on that node: sudo hypercore node allow port:NUMBER";
  if (networkMode === "host") {
    const kind = draft.project.sections.length > 1 ? "action" : "detail";
    notes[kind](
      entryOf(section, "network_mode")!,
      `other services on its node can reach its ports ${opening}`,
    );
  } else if (template.extraHosts.some((entry) => entry.endsWith("=host-gateway"))) {
    notes.action(entryOf(section, "extra_hosts")!, `the service can reach a port of its host ${opening}`);
  }
  for (const [name, entry] of entriesOf(entryOf(section, "sysctls"))) {
    if (isOwnSysctl(name, template)) continue;
    notes.action(
      entry,
      "it is ignored, because it would affect the whole node; set it on the node, in /etc/sysctl.d",
    );
    delete template.sysctls[name];
  }
  leaveToNode(draft);
  if (!hasHostUsers(template)) settleUsers(draft);
}

/**
 * Drops capabilities that Compose files request only as a precaution ({@linkcode LEFT_TO_NODE}), if they are
 * the only reason why the service would get control of its node.
 */
function leaveToNode({ section, project: { notes }, template }: ServiceDraft): void {
  const nameOf = (text: string) => text.toUpperCase().replace(/^CAP_/, "");
  const capAdd = template.capAdd.filter((each) => !LEFT_TO_NODE.has(nameOf(each)));
  if (!hasHostUsers(template) || hasHostUsers({ ...template, capAdd }) || needsNodeUsers(template)) return;
  for (const item of itemsOf(entryOf(section, "cap_add"))) {
    const instead = LEFT_TO_NODE.get(nameOf(textOf(item)));
    if (instead === undefined) continue;
    notes.action(
      item,
      `this capability controls the node, and is granted only with userns_mode: host; ${instead}`,
    );
  }
  const modules = template.mounts.find(({ type, source }) => type === "bind" && KERNEL_MODULES.test(source));
  if (modules !== undefined && template.capAdd.some((each) => nameOf(each) === "SYS_MODULE")) {
    template.mounts = template.mounts.filter((each) => each !== modules);
    notes.detail(
      entryOf(section, "volumes") ?? section,
      `${modules.source} is not mounted, because it is useless without SYS_MODULE`,
    );
  }
  template.capAdd = capAdd;
}

/**
 * Reports whether a service uses a host device that it could not open from inside a user namespace, and so
 * must run without one.
 */
function needsNodeUsers({ devices }: ServiceDraft["template"]): boolean {
  return devices.some((device) => device.startsWith("/") && !OPEN_DEVICES.test(device));
}

/**
 * Runs a service without a user namespace if its devices require that. Otherwise drops the capabilities that
 * have no effect inside a user namespace.
 */
function settleUsers({ section, project: { notes }, template }: ServiceDraft): void {
  if (needsNodeUsers(template)) {
    template.userns = "host";
    notes.exposure(
      entryOf(section, "devices") ?? section,
      "to open these devices, the service runs without a user namespace: its root is root on the node (userns_mode: host)",
    );
    return;
  }
  const idle = idleCapabilities(template);
  for (const item of itemsOf(entryOf(section, "cap_add")).filter((each) => idle.includes(textOf(each)))) {
    notes.action(item, "this capability is granted only with userns_mode: host");
  }
  template.capAdd = template.capAdd.filter((name) => !idle.includes(name));
}

/**
 * Links each service with `network_mode: service:NAME` to the service that owns the network. The joining
 * service depends on the owner and inherits its `userns_mode: host`, and all of them share their placement
 * constraints. Call this before `linkServices`, which replaces the Compose keys in dependencies.
 */
export function linkNetworks(services: readonly ReadService[]): void {
  for (const { key, service: owner } of services) {
    const joining = services.map(({ service }) => service).filter(({ template }) =>
      template.networkMode === `service:${key}`
    );
    if (joining.length === 0) continue;
    const templates = [owner, ...joining].map(({ template }) => template);
    const constraints = new Set(templates.flatMap((template) => template.constraints));
    for (const template of templates) template.constraints = [...constraints];
    for (const service of joining) {
      const { template } = service;
      template.networkMode = `service:${owner.name}`;
      if (hasHostUsers(owner.template)) template.userns = "host";
      implyDependency(service, { service: key, restart: true });
    }
  }
}

/** Reports whether a value of `network_mode` names a network, as with `docker run --network`. */
function isNetworkName(mode: string): boolean {
  return /^[\w.-]+$/.test(mode) && !["bridge", "default", "host", "none", INTERNET_ONLY].includes(mode);
}

/**
 * Normalizes a `network_mode`, so that it refers to a service by its Compose key. If that service itself uses
 * another service's network or the host network, follows the reference.
 */
function networkModeOf(
  value: Value,
  { project, trail }: { project: Project; trail: readonly Value[] },
): string {
  const text = textOf(value);
  if (["", "bridge", "default"].includes(text) || isNetworkName(text)) return "";
  if (["host", "none", INTERNET_ONLY].includes(text)) return text;
  const [, kind, name] = /^(service|container):(.+)$/.exec(text) ?? [];
  if (kind === undefined) {
    throw invalid(
      value,
      `"${printable(text)}" is not one of bridge, host, none, service:NAME and the name of a network`,
    );
  }
  const [key, section] = [...entriesOf(entryOf(project.model, "services"))].find(([key, section]) => {
    const own = entryOf(section, "container_name");
    return name === (kind === "service" ? key : own ? textOf(own) : `${project.name}-${key}-1`);
  }) ?? [];
  if (section === undefined || !project.sections.some(({ path }) => path === section.path)) {
    throw invalid(
      value,
      `"${printable(name)}" is not an active service of this application; deploy both together`,
    );
  }
  if (trail.some(({ path }) => path === section.path)) {
    throw invalid(value, "the services refer to each other in network_mode");
  }
  const next = entryOf(section, "network_mode");
  const mode = next === undefined ? "" : networkModeOf(next, { project, trail: [...trail, section] });
  return hasOwnNetwork({ networkMode: mode }) ? `service:${key}` : mode;
}

/**
 * Returns the parser for a Compose key that selects a Linux namespace, such as `pid`. The value `host` shares
 * the node's namespace. `own` lists the values that give the container a private namespace.
 */
function namespaceReader(name: string, own: readonly string[]): KeyReaders[string] {
  return (value, { template }) => {
    const text = textOf(value);
    if (text === "host") template.hostNamespaces = [...template.hostNamespaces, name].sort();
    else if (!own.includes(text)) {
      throw invalid(
        value,
        `services can share only their network namespace; set "${name}: host" on both, and place them on the same node`,
      );
    }
  };
}
