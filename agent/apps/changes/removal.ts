import { create } from "@bufbuild/protobuf";
import { KeptBackupSchema, PlanSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { releasing } from "../../cluster/state/locks.ts";
import { AppDirectories } from "../managed_directories/app_directories.ts";
import type { Removal } from "../volumes/app_volumes.ts";
import { notFound } from "../validation/check_application.ts";
import { changesBetween } from "../core/plan.ts";
import { claimsToStore } from "../inventory/claims.ts";
import type { AppChangesOptions, ChangeOptions } from "./types.ts";
import { baseOf, currentOf, inheritedNamesOf } from "./current.ts";
import { refreshRecords } from "./fresh_records.ts";
import { someOf } from "../../../runtime/lib/wording/repeats.ts";
import { cannot } from "../../../runtime/lib/errors.ts";

/** Marks applications for removal, and stores what a later deployment of the same name inherits. */
export class Remover {
  readonly #options: AppChangesOptions;

  constructor(options: AppChangesOptions) {
    this.#options = options;
  }

  /**
   * Marks an application for removal. The node that controls it then stops the replicas and deletes the
   * records. Throws `unavailable` if a volume to delete is on an unreachable node.
   */
  async remove(
    name: string,
    { removesVolumes, onlyIfWithheld, ...options }: ChangeOptions & {
      removesVolumes: boolean;
      onlyIfWithheld?: boolean;
    },
  ): Promise<Removal> {
    const { store, locks, core, nodeId } = this.#options;
    const action = `remove "${name}"`;
    // This node may have been away while the others completed the migration and opened its ports.
    const isOutdated = onlyIfWithheld && !await refreshRecords(this.#options, options.signal);
    if (isOutdated && !store.record(name)?.byMinority) {
      throw cannot(
        action,
        "unavailable",
        "most nodes are unreachable, and they may have let clients reach it",
      );
    }
    await using _lock = releasing(await locks.take(name, { action, ...options }), nodeId);
    const removal = this.plan(name, { removesVolumes });
    const record = store.record(name)!;
    // Save the image versions that the application runs, for its next deployment. Skip this during a
    // rollout, when a newer image may already have upgraded a database's files so that the old image cannot
    // use them.
    const rollout = store.rollout(name)?.value;
    if (rollout?.revision === record.revision && rollout.phase !== "rolling") {
      const serving = store.revisions.get(name, rollout.serving)?.services ?? [];
      await this.#options.imageChoice.keep(name, serving.map(({ service }) => service));
    }
    await this.#options.imageChoice.keepServiceImages(name, store.releases(name));
    await this.#options.dataImages.noteRemoval(name);
    await store.putHostnames(name, inheritedNamesOf(name, this.#options));
    await store.directories.put(name, this.#directoriesAfterRemoval(name, action));
    if (onlyIfWithheld && !store.isWithheld(name)) {
      throw cannot(action, "already-exists", "it may already have served clients");
    }
    await store.putRecord(
      name,
      { ...record, isRemoving: true, removesVolumes, byMinority: !core.hasMajority },
      { client: options.client, action, definesServices: false },
    );
    return removal;
  }

  /** Checks a removal and returns its plan, without changing anything. Throws like {@linkcode remove}. */
  plan(name: string, { removesVolumes }: { removesVolumes: boolean }): Removal {
    const { store, core, appVolumes } = this.#options;
    const action = `remove "${name}"`;
    const record = store.record(name);
    if (record === undefined) throw notFound(name);
    const volumes = appVolumes.of(name);
    const away = volumes().find((each) =>
      removesVolumes && each.keptFor === undefined && core.unreachable([each.nodeId]).length > 0
    );
    if (away !== undefined) {
      const reason =
        `node "${away.nodeName}" with volume "${away.name}" is unreachable; remove it without --volumes`;
      throw cannot(action, "unavailable", reason);
    }
    const services = store.revisions.get(name, record.revision)?.services ?? [];
    const deleted = volumes().filter(({ keptFor }) => removesVolumes && keptFor === undefined);
    const plan = create(PlanSchema, {
      revision: BigInt(numberOf(record.revision)),
      changes: changesBetween(services, []),
      warnings: deleted.length === 0
        ? []
        : [`all data in ${someOf(deleted.map(({ name }) => name))} will be deleted`],
    });
    return { plan, removesVolumes, volumes };
  }

  /**
   * Returns the record of an application's host directories that is kept after the application is removed. It
   * includes the backup policy, so that a later deployment can inherit it.
   */
  #directoriesAfterRemoval(name: string, action: string) {
    const { store, appVolumes, nowMs } = this.#options;
    const before = new AppDirectories(this.#options).of(name);
    const claims = claimsToStore(name, this.#options);
    const directories = {
      ...before,
      // Without claims or mounts, nothing is left that another project could take over.
      identity: claims || before.rootMounts.length > 0 ? before.identity : undefined,
      servedUntilMs: before.isFromDocker && !store.isWithheld(name) ? nowMs() : before.servedUntilMs,
      claims,
    };
    const { isRemoving, revision } = store.record(name)!;
    if (isRemoving || store.revisions.get(name, revision) === undefined) return directories;
    const policy = baseOf(currentOf(name, { ...this.#options, action }))!.backup;
    const volumeIds = appVolumes.used(name).map(({ id }) => id);
    return { ...directories, keptBackup: policy && create(KeptBackupSchema, { policy, volumeIds }) };
  }
}
