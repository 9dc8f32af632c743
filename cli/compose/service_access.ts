import { requestedSecrets } from "../../agent/cluster/secrets/requested_secrets.ts";
import { weakerContainment } from "../../agent/spec/host/weaker_containment.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ReadService } from "./dependencies.ts";
import type { AccessCollector } from "./external_access.ts";
import type { ExternalAccess } from "./types.ts";
import { isPublicPath } from "../../agent/spec/mounts.ts";
import { sha256Hex } from "../../runtime/lib/digests.ts";

/**
 * Records which resources of the cluster and of nodes the services use outside their application. Looks only
 * at the spawn requests, so it does not matter which Compose keys caused the access.
 *
 * A volume, network or secret counts as the application's own if its name begins with the application's name.
 * An untrusted Compose file could choose the name of another application, though. So this function also
 * returns the application and these resources, for a separate consent check.
 */
export function addServiceAccesses(
  services: readonly ReadService[],
  { name, isNamedByFiles, reaches, inDocker }: {
    name: string;
    isNamedByFiles: boolean;
    reaches: AccessCollector;
    /** The names that Docker would give the application's own networks. */
    inDocker: readonly string[];
  },
): ExternalAccess[] {
  const own = new Map<string, ExternalAccess>([["", { kind: "application", name, usedBy: ["name"] }]]);
  for (const { key, service } of services) {
    const user = `services.${key}`;
    for (const [kind, each] of usesOf(service.template)) {
      if (kind === "folder" && reaches.isInProject(each.replace(/:r[ow]$/, ""))) continue;
      const hasPrefix = each.startsWith(`${name}_`) || (kind === "volume" && each.startsWith(`${name}.`)) ||
        (kind === "network" && inDocker.includes(each));
      const isOwn = hasPrefix &&
        (kind === "volume" || kind === "network" || (kind === "secret" && !isNamedByFiles));
      if (!isOwn) reaches.add(kind, each, user);
      else {
        const others = own.get(`${kind} ${each}`)?.usedBy ?? [];
        own.set(`${kind} ${each}`, { kind, name: each, usedBy: [...new Set([...others, user])] });
      }
    }
  }
  return [...own.values()];
}

function* usesOf(template: VmSpawnRequest): Generator<[kind: ExternalAccess["kind"], name: string]> {
  for (const name of requestedSecrets(template)) yield ["secret", name];
  for (const name of template.networks) yield ["network", name];
  for (const { type, source, readOnly } of template.mounts) {
    if (type === "volume") yield ["volume", source];
    if (type === "bind" && !isPublicPath(source)) yield ["folder", `${source}:${readOnly ? "ro" : "rw"}`];
  }
  for (const device of template.devices) yield ["device", device];
  // Identify a seccomp profile by its checksum, so that a changed profile needs new consent.
  const seccomp = ["", "unconfined"].includes(template.seccomp)
    ? template.seccomp
    : `sha256:${sha256Hex(template.seccomp).slice(0, 32)}`;
  const kernel = template.runtime?.options.kernel;
  if (kernel !== undefined) yield ["privilege", `kernel ${JSON.stringify(kernel)}`];
  // Report every setting of the service that weakens its isolation. `weakerContainment` returns only the
  // first such setting, so call it separately for each value.
  for (const [field, value] of Object.entries({ ...template, seccomp })) {
    for (const part of Array.isArray(value) ? value.map((item) => [item]) : [value]) {
      const option = weakerContainment({ [field]: part });
      if (option !== undefined) yield ["privilege", option];
    }
  }
}
