/**
 * Prevents a service from accidentally getting old or empty data in place of a volume that was filled from a
 * host path (seeded) or migrated from Docker. mount_rules.ts has the rules, and origin_copies.ts records
 * unfinished copies. Only deployments, rollbacks and jobs are checked; restarts, moves and recoveries are
 * not. See docs/explanations/storage.md.
 */

import type { AppFolders, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { MAX_DIRECTORIES } from "../../spec/directory_volumes.ts";
import { guardsOf } from "../../spec/home/mount_sources.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { requireCompleteVolumes, requireCurrentVolumes } from "../managed_directories/app_directories.ts";
import type { AppStore } from "../store/app_store.ts";
import { checkEditedFiles, type SeededFilesOptions, withoutUnwrittenFiles } from "./seeded_files.ts";
import {
  outdatedProblem,
  type Proposal,
  requireCompleteCopies,
  requireInnerPaths,
  requireSentFiles,
  withChosenSources,
} from "./mount_rules.ts";
import { checkSources, nextRecord } from "./next_record.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

export interface DataGuardOptions extends SeededFilesOptions {
  store: AppStore;
}

/** A deployment, rollback or job whose mounts have passed the checks. */
export interface Guarded {
  /** The services, with the previous mount sources restored wherever the user chose to keep them. */
  services: readonly Service[];
  /** The application's record of host directories, to be stored with the change. */
  folders: AppFolders;
  warnings: string[];
}

/**
 * Checks that deployments, rollbacks and jobs do not switch a mount to different data by accident. Callers
 * hold the application's lock.
 */
export class DataGuard {
  readonly #options: DataGuardOptions;

  constructor(options: DataGuardOptions) {
    this.#options = options;
  }

  /**
   * Checks a proposed deployment, rollback or job without storing anything. Throws `precondition` if one of a
   * service's mounts would switch to different data, for example to another volume. The error names the flags
   * with which the user can keep or switch the data.
   */
  async check(given: Proposal, signal?: AbortSignal): Promise<Guarded> {
    const { application, action } = given;
    const call = { ...this.#options, signal };
    const outdated = outdatedProblem(given.folders);
    if (outdated !== undefined) throw cannot(action, "precondition", outdated);
    checkSources(given.sources, given);
    const present = call.store.releases(application).map(({ service }) => service);
    const localMounts = given.sources.localMounts.filter(({ service }) =>
      given.services.some(({ name }) => name === service)
    );
    const stored = await withoutUnwrittenFiles(given, { ...call, present });
    const asked = {
      ...given,
      sources: { ...given.sources, localMounts },
      folders: { ...stored, mounts: guardsOf(stored, localMounts) },
    };
    const services = withChosenSources(asked, present);
    const proposal = { ...asked, services };
    requireInnerPaths(proposal, present);
    requireSentFiles(proposal, present);
    requireCompleteCopies(proposal);
    const volumes = services.flatMap(({ template }) => requestedVolumes(template));
    requireCompleteVolumes(volumes, { ...call, own: application });
    requireCurrentVolumes(volumes, { ...call, own: application });
    const folders = nextRecord(proposal, present);
    if (Math.max(folders.origins.length, folders.mounts.length) > MAX_DIRECTORIES) {
      throw cannot(
        action,
        "exhausted",
        `it has more than ${MAX_DIRECTORIES} guarded mounts; remove its unused volumes`,
      );
    }
    return { services, folders, warnings: await checkEditedFiles(proposal, call) };
  }
}
