import { posix } from "node:path";
import { commonDirectory, isPinned, overlaps, writtenDirectories } from "../../../agent/spec/directories.ts";
import type { Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { printable } from "../../output/mod.ts";
import { MAX_WORKLOADS } from "../../../agent/spec/limits.ts";
import { parseInteger } from "../../parse/values.ts";
import type { ServiceDraft } from "../service_draft.ts";
import { volumeEntry } from "./volume_entry.ts";
import { entryOf, invalid, itemsOf, parsedBy, textOf, type Value } from "../value.ts";

/**
 * Reads `x-hypercore.shared_folders`: host directories and network shares that several replicas may write
 * to at once, on any node.
 */
export function readSharedDirectories(value: Value, { template, section, service }: ServiceDraft): void {
  const entries = itemsOf(entryOf(section, "volumes")).map(volumeEntry);
  for (const item of itemsOf(value)) {
    const path = posix.resolve("/", textOf(item));
    const targets = entries.filter(({ source }) => source === textOf(item)).map(({ target }) => target);
    const mounts = template.mounts.filter(({ type, source, target }) =>
      // Treat an external volume like a network share, because it may later be resolved to one; see
      // cli/commands/apps/project/external_shares.ts.
      type === "share" || service.externalVolumes.includes(source)
        ? targets.includes(target)
        : type === "bind" && source === path
    );
    if (mounts.length === 0) {
      throw invalid(
        item,
        `the service mounts no directory "${printable(textOf(item))}" of its node, and no share of that name`,
      );
    }
    for (const mount of mounts) mount.pinned = false;
  }
}

/**
 * Reads `x-hypercore.excluded_folders`: host directories that remain plain bind mounts for all services, even
 * if mirroring or backups are enabled.
 */
export function readExcludedDirectories(value: Value, { template, service }: ServiceDraft): void {
  for (const item of itemsOf(value)) {
    const path = posix.resolve("/", textOf(item));
    if (!template.mounts.some(({ type, source }) => type === "bind" && overlaps(source, path))) {
      throw invalid(
        item,
        `the service mounts no host path that is, contains or is inside "${printable(textOf(item))}"`,
      );
    }
    service.excludedFolders.push(path);
  }
}

/**
 * Applies `max_replicas_per_node` from a service's `deploy` section. Its effect depends on whether bind
 * mounts tie the service to one node.
 */
export function completeDirectories({ section, template }: ServiceDraft): void {
  const deploy = entryOf(section, "deploy");
  const maximum = entryOf(entryOf(deploy, "placement"), "max_replicas_per_node");
  const count = maximum === undefined ? 0 : parsedBy(maximum, (text) => parseInteger(text, 0, MAX_WORKLOADS));
  template.onePerNode = count === 1 && template.mounts.some(isPinned);
  if (!template.onePerNode) template.maxPerNode = count;
}

/**
 * Sets `pinned` on each read-only bind mount of a directory that a service writes to. The reading services
 * then run on the same node as the writing one, and see its files.
 */
export function pinReaders(services: readonly Service[]): void {
  const written = services.flatMap(({ template }) => template.onePerNode ? [] : writtenDirectories(template));
  for (const mount of services.flatMap(({ template }) => template.mounts)) {
    if (mount.type === "bind" && mount.readOnly && commonDirectory([mount.source], written) !== undefined) {
      mount.pinned ??= true;
    }
  }
}
