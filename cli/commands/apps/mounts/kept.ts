/**
 * Applies `--mount-data`, which says whether a mount keeps its old data when its source changes. The agent
 * rejects a change that needs this choice and lacks it; see agent/apps/origins/.
 */

import { create } from "@bufbuild/protobuf";
import {
  choiceProblem,
  entryFor,
  flagsFor,
  guardFor,
  guardsOf,
  mountsOf,
  pathBelow,
  type SourceChange,
  sourceKey,
  withKeptSources,
} from "../../../../agent/spec/home/mount_sources.ts";
import { hostPathOf } from "../../../../agent/spec/home/project_home.ts";
import { AppFoldersSchema, type Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type MountSources, MountSourcesSchema } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { UsageError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { Deployment, DeployOptions } from "../deployment/deployment.ts";

/**
 * A project's services, adjusted so that some mounts keep their existing volumes even though the Compose file
 * names another source.
 */
export interface KeptMounts {
  /**
   * The project's services. Mounts that keep their existing volume have been changed to refer to that volume.
   */
  readonly services: readonly Service[];
  readonly sources: MountSources;
  /**
   * One message for each path in the project that is not mounted, because the service keeps using its
   * existing volume instead.
   */
  readonly lines: readonly string[];
}

/** Throws {@linkcode UsageError} if `--mount-data` names a mount that none of these services has. */
export function checkChoices(
  services: readonly Service[],
  { mountData = [] }: Pick<DeployOptions, "mountData">,
): void {
  const problem = choiceProblem(mountData, services);
  if (problem !== undefined) throw new UsageError(printable(problem, Infinity));
}

/**
 * Returns the project's mounts that keep their existing volumes, because of `--mount-data` in this or an
 * earlier deployment.
 */
export function planKeptMounts(
  { project, known, options, isInPlace }: Pick<Deployment, "project" | "known" | "options" | "isInPlace">,
): KeptMounts {
  const { services } = project.application;
  const { folders = create(AppFoldersSchema) } = known;
  const sources = create(MountSourcesSchema, {
    localMounts: project.localMounts.map(({ service, target, label }) => ({ service, target, path: label })),
    choices: options.mountData,
  });
  const guards = guardsOf(folders, sources.localMounts).filter(({ mount }) =>
    mount!.type === "volume" && !hostPathOf(mount!, folders)
  );
  const candidates = services.flatMap((service) =>
    mountsOf(service).flatMap((given): (SourceChange & { path?: string })[] => {
      const mount = { service: service.name, target: given.target };
      const guard = guardFor(mount, guards);
      const flag = entryFor(mount, sources.choices);
      if (guard === undefined || flag?.keeps === false) return [];
      const path = entryFor(mount, sources.localMounts)?.path;
      const key = path === undefined ? sourceKey(given) : `${isInPlace ? "real" : "copy"}:${path}`;
      if (key === sourceKey(guard.mount!)) return [];
      if (flag !== undefined) flag.replaced = key;
      return [{
        ...mount,
        guard,
        given,
        path,
        choice: flag || guard.aliases.includes(key) ? "keep" : undefined,
      }];
    })
  );
  const chosen = candidates.filter(({ choice }) => choice === "keep");
  // If the user chose to keep a directory's existing data, apply that choice to the mounts inside that
  // directory too.
  const kept = candidates.filter(({ choice, path, guard }) =>
    choice === "keep" ||
    chosen.some((outer) =>
      outer.guard.mount!.source === guard.mount!.source && path && outer.path &&
      pathBelow(path, outer.path) !== undefined
    )
  );
  return {
    services: services.map((each) =>
      withKeptSources(each, kept.filter(({ service }) => service === each.name))
    ),
    sources,
    lines: Array.from(
      Map.groupBy(chosen.filter(({ path }) => path), ({ path }) => path),
      ([path, mounts]) =>
        `${path} is not used: the volume ${
          mounts[0].guard.mount!.source
        } stays mounted instead, until you deploy with ${flagsFor(mounts, "switch")}`,
    ),
  };
}
