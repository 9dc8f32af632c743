import type { ServiceRelease } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { cannot } from "../../../runtime/lib/errors.ts";
import type { ClusterCore } from "../../cluster/core/cluster_core.ts";
import { requireUpgraded } from "../../cluster/core/upgrades.ts";
import { MAX_SCHEDULES } from "../../scheduling/cron/schedule_records.ts";
import { scopeCovers } from "../../spec/scope_names.ts";
import { changesTemplate } from "../core/releases.ts";
import type { AppStore } from "../store/app_store.ts";
import { SHARE } from "../store/scope_shares.ts";
import { SCHEDULED_SERVICES_LEVEL } from "../validation/schedules.ts";

/**
 * Throws `precondition` if a change adds or updates a scheduled service while a member would not run it. Throws
 * `exhausted` if the added schedules exceed the cluster's limit, or the share of the client's scope.
 */
export function requireSchedulesFit(
  application: string,
  releases: readonly ServiceRelease[],
  { store, core, scope, action }: {
    store: Pick<AppStore, "names" | "desiredReleases" | "standaloneSchedules">;
    core: Pick<ClusterCore, "nodes" | "isMember">;
    scope: string | undefined;
    action: string;
  },
): void {
  const scheduled = (all: readonly ServiceRelease[]) => all.filter(({ service }) => service.schedule);
  const [before, after] = [store.desiredReleases(application), releases].map(scheduled);
  if (!after.some((each) => changesTemplate(each, before))) return;
  requireUpgraded(core, { action, feature: "a scheduled service", level: SCHEDULED_SERVICES_LEVEL });
  if (after.length <= before.length) return;
  const owners = [...store.names].flatMap((name) => scheduled(store.desiredReleases(name)).map(() => name));
  const own = owners.filter((name) => scope === undefined ? name === application : scopeCovers(scope, name));
  const free = Math.max(0, MAX_SCHEDULES - store.standaloneSchedules - owners.length + own.length);
  const [wanted, limit] = [
    own.length + after.length - before.length,
    scope ? Math.floor(SHARE * free) : free,
  ];
  if (wanted <= limit) return;
  const reason = scope === undefined
    ? `the limit of ${MAX_SCHEDULES} schedules is reached`
    : `the scope "${scope}" has no room for more schedules: it would have ${wanted}, and its share is ${limit}`;
  throw cannot(action, "exhausted", `${reason}; remove unused ones`);
}
