import { createHash } from "node:crypto";
import { requestedSecrets } from "../../agent/cluster/secrets/requested_secrets.ts";
import { weakerContainment } from "../../agent/spec/weaker_containment.ts";
import type { VmSpawnRequest } from "../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { ReadService } from "./dependencies.ts";
import type { Reaches } from "./reaches.ts";
import type { Reach } from "./types.ts";
import { isPublicPath } from "../../agent/spec/mounts.ts";

/**
 * Adds what services use in the cluster and on their nodes, beyond their application. This depends on their spawn requests only, so it
 * does not matter which keys have led to them.
 *
 * Volumes, networks and secrets are the application's own if their names begin with its name. That proves nothing if the files have
 * chosen this name. Returns the application, and everything that counts as its own because of that name.
 */
export function addServiceReaches(
  services: readonly ReadService[],
  { name, isNamedByFiles, reaches }: { name: string; isNamedByFiles: boolean; reaches: Reaches },
): Reach[] {
  const own = new Map<string, Reach>([["", { kind: "application", name, usedBy: ["name"] }]]);
  for (const { key, service } of services) {
    const user = `services.${key}`;
    for (const [kind, each] of usesOf(service.template!)) {
      if (kind === "folder" && reaches.isInProject(each.replace(/:r[ow]$/, ""))) continue;
      const hasPrefix = each.startsWith(`${name}_`) || (kind === "volume" && each.startsWith(`${name}.`));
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

function* usesOf(template: VmSpawnRequest): Generator<[kind: Reach["kind"], name: string]> {
  for (const name of requestedSecrets(template)) yield ["secret", name];
  for (const name of template.networks) yield ["network", name];
  for (const { type, source, readOnly } of template.mounts) {
    if (type === "volume") yield ["volume", source];
    if (type === "bind" && !isPublicPath(source)) yield ["folder", `${source}:${readOnly ? "ro" : "rw"}`];
  }
  for (const device of template.devices) yield ["device", device];
  // A profile is named by its checksum, so that another one needs a new consent.
  const seccomp = ["", "unconfined"].includes(template.seccomp)
    ? template.seccomp
    : `sha256:${createHash("sha256").update(template.seccomp).digest("hex").slice(0, 32)}`;
  const kernel = template.runtime?.options.kernel;
  if (kernel !== undefined) yield ["privilege", `kernel ${JSON.stringify(kernel)}`];
  // One value at a time, because only the first option of a request is named.
  for (const [field, value] of Object.entries({ ...template, seccomp })) {
    for (const part of Array.isArray(value) ? value.map((item) => [item]) : [value]) {
      const option = weakerContainment({ [field]: part });
      if (option !== undefined) yield ["privilege", option];
    }
  }
}
