/**
 * Keeps services from getting old or empty data in place of what has become a volume. mount_rules.ts guards the mounts of an application,
 * path_guard.ts the original paths against all workloads, and origin_copies.ts records unfinished copies. Only deployments, rollbacks
 * and new workloads are checked: what restarts, moves or is recovered does not pass here. See docs/explanations/compose.md.
 */

import { createHash } from "node:crypto";
import { posix } from "node:path";
import type { Mount } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppFolders, Service } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { GuardedMount } from "../../../../proto/gen/hypercore/v1/origin_pb.ts";
import { MAX_FOLDERS } from "../../../spec/folder_volumes.ts";
import { entryFor, mountName, type MountPlace, sourceKey } from "../../../spec/mount_sources.ts";
import { isPublicPath, isWithin, requestedVolumes } from "../../../spec/mounts.ts";
import {
  isInPart,
  isSamePart,
  mountsPart,
  partName,
  pathInPart,
  type VolumePart,
} from "../../../spec/volume_parts.ts";
import type { AppStore } from "../app_store.ts";
import { refusal } from "../check_application.ts";
import { claimsOf, type Place } from "./claims.ts";
import {
  flagsFor,
  isSwitched,
  locationText,
  outdatedProblem,
  placedMounts,
  type Proposal,
  requireCompleteCopies,
  withChosenSources,
} from "./mount_rules.ts";
import { acceptedSources, nextRecord } from "./next_record.ts";
import { outdatedWarning, type Overlap, ownerText, type PathGuard } from "./path_guard.ts";
import { nameOf } from "./present_data.ts";
import type { FilledFilesOptions } from "./filled_files.ts";
import { withoutUnwrittenFiles } from "./unwritten_files.ts";
import { splitWarnings } from "./layout.ts";

export interface DataGuardOptions extends FilledFilesOptions {
  nodeName: string;
  store: Pick<AppStore, "releases">;
  paths: PathGuard;
}

/** A proposal that may go ahead. */
export interface Guarded {
  /** With the sources that the user keeps. */
  services: readonly Service[];
  /** The record to store with it. */
  folders: AppFolders;
  warnings: string[];
}

/** A mount, and the place whose files it would get. */
type Use = MountPlace & { mount: Mount; place: Place };

/** Checks the mounts of deployments, rollbacks and jobs. Callers hold the application's lock. */
export class DataGuard {
  readonly #options: DataGuardOptions;

  constructor(options: DataGuardOptions) {
    this.#options = options;
  }

  /** Changes nothing. Throws `precondition` with the flags that choose, if a workload would get other data than the current one. */
  async check(given: Proposal, signal?: AbortSignal): Promise<Guarded> {
    const { store, paths, nodeName } = this.#options;
    const { application, action } = given;
    const outdated = outdatedProblem(given.folders);
    if (outdated !== undefined) throw refusal(action, "precondition", outdated);
    const sources = acceptedSources(given.sources, { ...given, nodeName });
    const present = store.releases(application).map(({ service }) => service!);
    const guarded = await withoutUnwrittenFiles(given, { ...this.#options, present, signal });
    const asked = { ...given, sources, folders: guarded };
    const services = withChosenSources(asked);
    const proposal = { ...asked, services };
    requireCompleteCopies(proposal);
    paths.requireComplete(services.flatMap(({ template }) => requestedVolumes(template!)), application);
    const folders = nextRecord(proposal, present);
    if (Math.max(folders.origins.length, folders.mounts.length, folders.parts.length) > MAX_FOLDERS) {
      throw refusal(
        action,
        "exhausted",
        `it has more than ${MAX_FOLDERS} converted mounts; remove its unused volumes`,
      );
    }
    const { accepted, warnings } = await this.#checkPaths(proposal, signal);
    warnings.push(...await this.#checkNewOrigins(proposal, { next: folders, signal }));
    warnings.push(...splitWarnings(services, present));
    return { services, folders: { ...folders, accepted }, warnings };
  }

  /** Refuses mounts of originals. Returns the new value of `AppFolders.accepted`, and warnings about mounts around originals. */
  async #checkPaths(
    proposal: Proposal,
    signal?: AbortSignal,
  ): Promise<{ accepted: string[]; warnings: string[] }> {
    const { application, services, folders, sources, scope, action } = proposal;
    const uses = this.#usesOf(proposal);
    const found = await this.#options.paths.overlaps(uses.map(({ place }) => place), {
      own: proposal,
      signal,
    });
    const accepted = new Set(folders.accepted);
    const warnings: string[] = [];
    const refused = new Map<Use, Overlap>();
    const mounts = placedMounts(services);
    for (const [at, use] of uses.entries()) {
      // The service sees these volumes where their originals would be.
      const seen = mounts.filter(({ service, target }) =>
        service === use.service && isWithin(target, use.target)
      );
      const binds = (claim: Overlap) =>
        !claim.isScoped || claim.application === application || scope?.covers(claim.application);
      const missed = found[at].filter((claim) =>
        use.mount.type !== "bind" || claim.application === application ||
        !this.#options.paths.isLive(use.place, claim)
      );
      const overlaps = missed.filter((claim) =>
        (claim.depth < 0 || !binds(claim)) && !seen.some(({ mount }) => isInPart(mount, claim))
      );
      warnings.push(...outdatedWarning(mountName(use), { overlaps, scope }));
      const claim = conflictOf(use, {
        proposal,
        claims: missed.filter((each) => each.depth >= 0 && binds(each)),
      }) ?? overlaps.find((claim) => replacedGuard(use, { claim, proposal }));
      if (claim === undefined) continue;
      const key = createHash("sha256").update(`${mountName(use)}\n${partName(claim)}`).digest("hex").slice(
        0,
        16,
      );
      if (isSwitched(use, sources)) accepted.add(key);
      if (!accepted.has(key)) refused.set(use, claim);
    }
    if (refused.size === 0) return { accepted: [...accepted].slice(-MAX_FOLDERS), warnings };
    const reasons = Array.from(
      refused,
      ([use, claim]) =>
        `${mountName(use)} mounts ${locationText(use.place)}, whose current data is ${
          claim.depth < 0 ? "partly " : ""
        }in ${ownerText(claim, scope)}`,
    );
    const [[use, claim]] = refused;
    const remedy = remedyFor(use, { claim, proposal });
    throw refusal(
      action,
      "precondition",
      `${reasons.join("; ")}; ${remedy}, or add ${
        flagsFor([...refused.keys()], "switch")
      } to use the files at that path without that data`,
    );
  }

  /** Returns the mounts that get the files of a path: directly, as a copy, or as edits. */
  #usesOf({ application, services, sources }: Proposal): Use[] {
    const { paths } = this.#options;

    return services.flatMap((service) =>
      placedMounts([service]).flatMap((use): Use[] => {
        const { type, source } = use.mount;
        const onNode = (path: string) => ({
          path,
          node: paths.nodeOf(service.template!, { path, owner: application }),
        });
        if (type === "bind") {
          return isPublicPath(source) ? [] : [{ ...use, place: onNode(posix.resolve("/", source)) }];
        }
        const copy = sources.copies.find((each) => isInPart(use.mount, each));
        const place = copy?.kind === "node"
          ? onNode(posix.join(copy.locations[0].path, pathInPart(use.mount)))
          : entryFor(use, sources.localMounts)?.location ?? copy?.locations[0];
        return place === undefined ? [] : [{ ...use, place }];
      })
    );
  }

  /** Refuses a conversion that would leave other workloads with the original. Returns what the user is told once about it. */
  async #checkNewOrigins(
    { application, services, folders, sources, scope, action }: Proposal,
    { next, signal }: { next: AppFolders; signal?: AbortSignal },
  ): Promise<string[]> {
    const added = next.origins.filter((origin) =>
      !origin.isIncomplete && !folders.origins.some((each) => isSamePart(each, origin) && !each.isIncomplete)
    );
    const kindOf = (part: VolumePart) => added.find((each) => isSamePart(each, part))?.kind;
    const claims = claimsOf(application, next).filter((claim) => kindOf(claim) !== undefined);
    const warnings = new Set<string>();
    for (const { user, claim } of await this.#options.paths.usersOf(claims, signal)) {
      const isOwn = user.application === application;
      const isOfNode = kindOf(claim) === "node";
      // The client stops the application's own services before it copies a folder of their node.
      if (isOwn && (isOfNode || !user.isWriting)) continue;
      const name = scope?.covers(user.application ?? user.name) === false ? "another workload" : user.name;
      const text = `${name} mounts ${claim.depth < 0 ? "a path around " : ""}${claim.path} from its node`;
      const open = placedMounts(services).filter((each) =>
        isInPart(each.mount, claim) && !isSwitched(each, sources)
      );
      if (claim.depth < 0 || open.length === 0) {
        warnings.add(
          `${text}, and will not see what is written to the volume ${claim.volume}, unless that path is in place`,
        );
        continue;
      }
      const remedy = isOwn
        ? `first run "hypercore stop ${name}"`
        : isOfNode
        ? `leave the folder on its node with --exclude-folder ${claim.path}`
        : "make it a service of this Compose file";
      throw refusal(
        action,
        "precondition",
        `${text}, and would not have the same files as the volume ${claim.volume}; ${remedy}, or add ${
          flagsFor(open, "switch")
        } to let them differ${
          isOwn
            ? ""
            : "; to share a folder in place, remove that workload now, and deploy it again afterwards"
        }`,
      );
    }
    const paths = added.filter(({ kind }) => kind === "project").flatMap(({ locations }) =>
      locations.slice(0, 1)
    ).filter(({ path }) =>
      !sources.localMounts.some((each) => each.isInPlace && each.location!.path === path)
    );
    if (paths.length > 0) {
      warnings.add(
        `from now on, what services write to ${paths.map(locationText).join(", ")} is kept in volumes; ` +
          "a backup job that reads the project's folder would save stale data",
      );
    }
    return [...warnings];
  }
}

/** Returns how a mount gets the current data of a claim. */
function remedyFor(
  use: Use,
  { claim, proposal }: { claim: Overlap; proposal: Proposal },
): string {
  const { place, service } = use;
  const { application, scope } = proposal;
  if (claim.depth < 0) {
    const { target } = replacedGuard(use, { claim, proposal })!.mount!;
    return `also mount ${locationText(claim)} at ${target} as before and add ${
      flagsFor([{ service, target }], "keep")
    }`;
  }
  if (claim.application === application) {
    return place.projectPath && claim.projectPath
      ? `add ${flagsFor([use], "keep")} to use that data`
      : `mount it as ${locationText(claim)}, as before`;
  }
  if (claim.liveOn !== undefined && use.mount.type === "bind" && scope === undefined) {
    return `give the service the placement constraint "node.hostname == ${claim.liveOn}", where that path has the live files`;
  }
  const isSameProject =
    [place, claim].every(({ projectPath }) => projectPath && !projectPath.startsWith("..")) &&
    claim.depth === 0;
  return isSameProject && scope?.covers(claim.application) !== false
    ? `if this is that project, add -p ${claim.application}, which replaces its services by these`
    : "move the service into the Compose file of that application";
}

/** Returns the guard of a claim's volume if a service gives that up, and would write to its original through a mount around it. */
function replacedGuard(
  { service, mount }: Use,
  { claim, proposal: { services, folders } }: { claim: Overlap; proposal: Proposal },
): GuardedMount | undefined {
  const { template } = services.find(({ name }) => name === service)!;
  if (mount.readOnly || mountsPart(template!, claim)) return undefined;
  return folders.mounts.find((guard) =>
    guard.service === service && isInPart(guard.mount!, claim) &&
    !template!.mounts.some(({ target }) => target === guard.mount!.target)
  );
}

/** Returns the claim whose data a mount would miss; undefined if none. `claims` contain its place, the innermost first. */
function conflictOf(
  use: Use,
  { proposal: { application, services, folders }, claims }: {
    proposal: Proposal;
    claims: readonly Overlap[];
  },
): Overlap | undefined {
  const { mount } = use;
  const guard = folders.mounts.find((each) => nameOf(each) === mountName(use));
  if (guard?.volume === mount.source && sourceKey(guard.mount!) === sourceKey(mount)) return undefined;
  const own = claims.filter((claim) => claim.application === application);
  if (own.some((claim) => isInPart(mount, claim) && claim.depth === own[0].depth)) return undefined;
  // A service with several replicas gets the project's version of a file that another one keeps in a volume.
  const files = services.flatMap(({ template }) =>
    template!.mounts.filter(({ target }) => template!.files.some((each) => each.target === target))
  );
  return claims.find((claim) =>
    !isInPart(mount, claim) && !(mount.type === "content" && files.some((file) => isInPart(file, claim)))
  );
}
