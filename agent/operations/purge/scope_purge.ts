import { create } from "@bufbuild/protobuf";
import type { HandlerContext } from "@connectrpc/connect";
import { RemoveAppRequestSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import {
  type InventoryVolume,
  PurgeRequestSchema,
  type PurgeScopeRequest,
  type PurgeScopeResponse,
} from "../../../proto/gen/hypercore/v1/inventory_pb.ts";
import { cannot, reasonOf } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { isOfManagedDirectory, workloadOfVolume } from "../../../runtime/volumes/generated_names.ts";
import { ownerOfResource } from "../../../runtime/volumes/names.ts";
import { requireUpgraded, SCOPE_RULES_LEVEL } from "../../cluster/core/upgrades.ts";
import type { RecordStore } from "../../cluster/records/records.ts";
import { scopeRecordKey } from "../../cluster/secrets/scope_records.ts";
import { clientName, principalOf } from "../../rpc/principal.ts";
import type { Apps } from "../../apps/mod.ts";
import { isWorkloadName } from "../../spec/mod.ts";
import { hasScopeSyntax, scopeCovers, scopeKey } from "../../spec/scope_names.ts";
import type { BackupRecords } from "../../storage/backups/backup_records.ts";
import type { OffsiteBackups } from "../../storage/backups/restorer.ts";
import { buildsOf } from "./builds.ts";
import { fetchCurrentRecords } from "./current_records.ts";
import { absentNodes, deleteRemains } from "./node_remains.ts";
import { deleteVolume, Purge, type PurgeOptions } from "./purge.ts";
import { type ContentSources, type ScopeContents, scopeContents } from "./scope_contents.ts";
import { UnfinishedPurges } from "./unfinished_purges.ts";

export type ScopePurgeOptions = PurgeOptions & ContentSources & {
  apps: Pick<Apps, "remove">;
  records: RecordStore;
  backupRecords: Pick<BackupRecords, "hasOffsiteTarget">;
  offsite: Pick<OffsiteBackups, "listBackups">;
};

/** Something that a purge of a scope deletes, unless `obstacle` says why it cannot now. */
interface Part {
  what: string;
  obstacle?: string;
  delete(): Promise<unknown>;
}

/** Deletes a tenant, for one call of `PurgeService.PurgeScope`. An interrupted call can be repeated. */
export class ScopePurge {
  readonly #scope: string;
  readonly #options: ScopePurgeOptions & { by?: string; signal: AbortSignal };
  readonly #context: HandlerContext;
  readonly #problems: string[] = [];

  constructor(scope: string, { context, ...options }: ScopePurgeOptions & { context: HandlerContext }) {
    this.#scope = scope;
    this.#options = { ...options, by: clientName(context), signal: context.signal };
    this.#context = context;
  }

  /**
   * Returns the fields of `PurgeScopeResponse`. Throws `precondition` without deleting anything if a token has
   * an overlapping scope, or if there is more to delete than the client has agreed to.
   */
  async run({ dryRun, agreed }: PurgeScopeRequest): Promise<Omit<PurgeScopeResponse, "$typeName">> {
    const { records, owners } = this.#options;
    const scope = this.#scope;
    const action = `purge the scope "${scope.slice(0, 64)}"`;
    if (!hasScopeSyntax(scope)) {
      throw cannot(action, "invalid", "give a name, a pattern such as 'shop-*', or both with a comma");
    }
    await fetchCurrentRecords(action, this.#options);
    const contents = scopeContents(scope, this.#options);
    const neighbor = contents.tokens.find((each) => scopeKey(each.scope) !== scopeKey(scope));
    if (neighbor !== undefined) {
      const remedy =
        `purge that scope instead, or run "${commandLine`hypercore token remove ${neighbor.name}`}"`;
      throw cannot(
        action,
        "precondition",
        `the token "${neighbor.name}" has the overlapping scope "${neighbor.scope}"; ${remedy}`,
      );
    }
    // A node that returns during the purge may have missed a part of it.
    const absent = absentNodes(this.#options.core, "logs and builds");
    const possible = [...this.#parts(contents), ...this.#lastParts(contents)].filter(({ obstacle }) =>
      obstacle === undefined
    );
    const parts = possible.map(({ what }) => what);
    const isUnknown = Object.values(contents).every((each) => !Array.isArray(each) || each.length === 0);
    if (dryRun) return { parts, remaining: this.#obstacles(contents), isUnknown };
    const added = agreed.length === 0 ? undefined : parts.find((what) => !agreed.includes(what));
    if (added !== undefined) {
      throw cannot(
        action,
        "precondition",
        `the ${added} was not in the confirmed list; nothing was deleted, so try again`,
      );
    }
    const unfinished = new UnfinishedPurges(records);
    await unfinished.begin(scope);
    for (const part of possible) await this.#attempt(part.delete);
    const left = scopeContents(scope, this.#options);
    const undeleted = this.#parts(left).filter(({ obstacle }) => obstacle === undefined)
      .map(({ what }) => `The ${what} still exists.`);
    const failed = this.#problems.length > 0 ? this.#problems : undeleted;
    const remaining = [...new Set([...failed, ...this.#obstacles(left), ...absent])];
    if (remaining.length === 0) {
      // The rules go last, so that whatever remains of a tenant stays contained and suspended.
      for (const each of left.scopes) await records.remove(scopeRecordKey(each));
      await owners.end(scope);
      await unfinished.finish(scope);
    }
    return { parts, remaining, isUnknown };
  }

  /** Returns the objects of the scope, in the order of their deletion. */
  #parts({ tokens, names, workloads, schedules, pools, volumes, secrets, builds }: ScopeContents): Part[] {
    const options = this.#options;
    const { apps, by } = options;
    return [
      ...tokens.map(({ name, key }) => ({
        what: `token ${name}`,
        delete: () => options.records.remove(key),
      })),
      ...names.filter((name) => apps.store.names.has(name)).map((application) => ({
        what: `application ${application}`,
        delete: () =>
          Array.fromAsync(apps.remove(create(RemoveAppRequestSchema, { application }), this.#context)),
      })),
      ...pools.map(({ id, name }) => ({
        what: `pool ${name} and its sandboxes`,
        delete: () => apps.calls.stopReplica(id, { by }),
      })),
      ...workloads.map(({ id, name }) => ({
        what: `workload ${name}`,
        delete: () => apps.calls.stopReplica(id, { by }),
      })),
      ...schedules.map(({ id, name }) => ({
        what: `schedule ${name || id}`,
        delete: () => this.#deleteSchedule(id),
      })),
      ...volumes.map((volume) => ({
        what: volume.node ? `volume ${volume.name} and its backups` : `backup history of ${volume.name}`,
        obstacle: usedBy(volume.otherUsers) ?? volumeObstacle(volume),
        delete: () => deleteVolume(volume, options),
      })),
      ...secrets.map(({ name, otherUsers }) => ({
        what: `secret ${name}`,
        obstacle: usedBy(otherUsers),
        delete: () => options.secrets.remove(name),
      })),
      ...builds.map(({ name, otherUsers }) => ({
        what: `build ${name}`,
        obstacle: usedBy(otherUsers),
        delete: () => options.imageRecords.remove(name),
      })),
    ];
  }

  /** Returns the parts that are deleted last. No record shows whether they exist. */
  #lastParts(contents: ScopeContents): Part[] {
    const forget = async () => {
      for (const name of contents.names) await this.#purge(name, {});
    };
    const clearNodes = async () => {
      const keptRepositories = buildsOf(this.#scope, this.#options).used;
      const remains = { scope: this.#scope, keptRepositories, logs: true };
      this.#problems.push(...await deleteRemains(remains, this.#options));
    };
    const offsite = { what: "data in all offsite backups", delete: () => this.#deleteOffsite(contents) };
    return [
      ...this.#options.backupRecords.hasOffsiteTarget ? [offsite] : [],
      { what: "settings and grants", delete: forget },
      { what: "logs and copies of builds on all nodes", delete: clearNodes },
    ];
  }

  async #deleteSchedule(scheduleId: string): Promise<void> {
    const { schedules, core, apps, by } = this.#options;
    await schedules.remove(scheduleId);
    for (const { workload: { id, sourceRequest } } of core.list()) {
      if (sourceRequest?.job?.scheduleId === scheduleId) await apps.calls.stopReplica(id, { by });
    }
  }

  async #deleteOffsite({ names, volumes, owns, usersOf }: ScopeContents): Promise<void> {
    const { core, offsite, registers, secrets, deleteOffsite, signal } = this.#options;
    const backups = await offsite.listBackups(signal);
    const saved = new Map(backups.flatMap((each) => each.volumes).map((each) => [each.id, each]));
    const own = [...saved.values()].filter(({ id, name }) =>
      owns(name) || volumes.some((each) => each.id === id)
    );
    const volumeIds: string[] = [];
    for (const volume of own) {
      const obstacle = usedBy(usersOf(volume)) ??
        (registers.records.get(volume.id)?.holder ? "the volume still exists" : undefined);
      if (obstacle === undefined) volumeIds.push(volume.id);
      else this.#problems.push(`The offsite backups of ${volume.name} stay, because ${obstacle}.`);
    }
    const scope = this.#scope;
    const keptSecrets = secrets.list().map(({ name }) => name).filter((name) =>
      scopeCovers(scope, ownerOfResource(name))
    );
    const keptVolumes = [...saved.values()].filter((volume) =>
      workloadOfVolume(volume.name) !== undefined &&
      (registers.records.get(volume.id)?.holder || usersOf(volume).length > 0)
    ).map(({ name }) => name);
    const kept = { keptVolumes, keptSecrets, keptRepositories: buildsOf(scope, this.#options).used };
    await deleteOffsite({ application: "", scope, volumeIds, ...kept }, signal);
    for (const name of names) await this.#purge(name, { offsite: true });
    // Release 0.6.0 ignores the field `scope`.
    const action = "delete the scope's tokens and single workloads from the offsite backups";
    requireUpgraded(core, { action, feature: "that", level: SCOPE_RULES_LEVEL });
  }

  /** Purges the records of an application, and the given parts of it. */
  async #purge(application: string, parts: { offsite?: boolean }): Promise<void> {
    if (!isWorkloadName(application)) return;
    const request = create(PurgeRequestSchema, { application, ...parts });
    const options = { ...this.#options, client: principalOf(this.#context), skipsBuilds: true };
    const { problems } = await new Purge(request, options).run();
    this.#problems.push(...problems);
  }

  /** Returns a sentence for everything that keeps the purge from finishing. */
  #obstacles(contents: ScopeContents): string[] {
    return [
      ...this.#parts(contents).flatMap(({ what, obstacle }) =>
        obstacle ? `The ${what} cannot be deleted, because ${obstacle}.` : []
      ),
      ...absentNodes(this.#options.core, "logs and builds"),
    ];
  }

  async #attempt(deletion: () => Promise<unknown>): Promise<void> {
    try {
      await deletion();
    } catch (error) {
      this.#options.signal.throwIfAborted();
      this.#problems.push(reasonOf(error));
    }
  }
}

function usedBy(users: readonly string[]): string | undefined {
  return users.length === 0 ? undefined : `it is used by ${users.join(" and ")}`;
}

function volumeObstacle({ name, node, mirrorNodes, backupNodes }: InventoryVolume): string | undefined {
  if (node !== undefined && isOfManagedDirectory(name)) {
    return `it is a managed directory; run "${commandLine`hypercore remove --purge ${
      ownerOfResource(name)
    }`}" as root on its home node`;
  }
  const down = [node, ...mirrorNodes, ...backupNodes].find((each) => each?.isReachable === false);
  return down && `node ${down.name} is down`;
}
