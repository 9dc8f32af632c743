/**
 * Prevents the first deployment after a `checkout` from starting a service on an empty or outdated directory,
 * while the real files are still on the previous home node.
 */

import { existsSync, statSync } from "node:fs";
import { mountName } from "../../../../agent/spec/home/mount_sources.ts";
import { isWithin } from "../../../../agent/spec/mounts.ts";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { realPath } from "../../../compose/external_access.ts";
import type { Deployment } from "../deployment/deployment.ts";

/** Entries that do not count as data, such as the placeholders that a Git clone has in a data directory. */
const PLACEHOLDERS = [".gitkeep", ".keep", ".gitignore", "lost+found"];

/**
 * Returns an error message, with remedies, if bind mounts may lack the files that they had on the previous
 * home node. Otherwise returns undefined.
 */
export function leftFilesProblem(
  { project, known: { folders, node, shared }, options }: Pick<Deployment, "project" | "known" | "options">,
): string | undefined {
  const switched = (options.mountData ?? []).filter(({ keeps }) => !keeps).map(mountName);
  const managed = [...folders?.volumes ?? [], ...shared.filter((each) => each.node === node)];
  const lacking = (folders?.rootMounts ?? []).flatMap(({ service, mount: former, leftAt }) => {
    const name = mountName({ service, target: former!.target });
    const mount = project.application.services.find((each) => each.name === service)?.template.mounts
      .find(({ type, target }) => type === "bind" && target === former!.target);
    if (leftAt === "" || mount === undefined || switched.includes(name)) return [];
    const path = realPath(mount.source);
    if (leftAt === `${node}:${path}` || managed.some((each) => isWithin(path, each.path))) return [];
    if (lacksFiles(mount)) return { name, text: `${path} does not have the files that are at ${leftAt}` };
    // The bind mount's source has files, but warn anyway if the mount is writable. The files may come from an
    // earlier deployment or a Git clone, and so be older than the service's current data.
    return mount.readOnly ? [] : { name, text: `${path} may be older than ${leftAt}` };
  });
  if (lacking.length === 0) return undefined;
  const flags = lacking.map(({ name }) => commandLine`--mount-data ${name}=switch`).join(" ");
  return `${[...new Set(lacking.map(({ text }) => text))].join(", and ")}; ` +
    `copy the files that you need after "hypercore down", and then deploy with the files on this node by adding ${flags}`;
}

/** Whether the source of a bind mount is missing, or is a writable directory without data. */
export function lacksFiles({ source, readOnly }: Mount): boolean {
  if (!existsSync(source)) return true;
  if (readOnly || !statSync(source).isDirectory()) return false;
  for (const { name } of Deno.readDirSync(source)) if (!PLACEHOLDERS.includes(name)) return false;
  return true;
}
