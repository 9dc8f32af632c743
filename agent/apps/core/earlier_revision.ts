import type {
  AppRevision,
  AppRollout,
  Service,
  ServiceRelease,
} from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { numberOf } from "../../cluster/core/revision_key.ts";
import { changesBetween } from "./plan.ts";

/** Options of a rollback. */
export interface Restoring {
  /** Throws if the client may not replace the present services by those of the earlier revision. */
  check?: (restored: readonly Service[], present: readonly Service[]) => void;
}

/**
 * Returns the revision to which a rollback without a number leads; undefined if there is none. `revisions` are ordered newest first.
 *
 * - the serving revision, unless it is already the desired one
 * - otherwise the latest earlier revision that has different settings and no failed rollout
 */
export function earlierRevision(
  revisions: readonly { key: string; value: AppRevision }[],
  { desired, rollout }: { desired: string; rollout: AppRollout | undefined },
): AppRevision | undefined {
  const serving = revisions.find(({ key }) => key === rollout?.serving);
  if (serving === undefined || serving.key !== desired) return serving?.value;
  const isFailed = (key: string) => rollout?.failures.some(({ revision }) => revision === key);
  return revisions.find(({ key, value }) =>
    numberOf(key) < numberOf(serving.key) && !isFailed(key) &&
    changesBetween(declared(serving.value), declared(value)).some(({ action }) =>
      !["keep", "restart"].includes(action)
    )
  )?.value;
}

/** Returns the services without the application's backup settings, which a rollback does not change. */
function declared({ services }: AppRevision): ServiceRelease[] {
  return services.map((release) => {
    const service = release.service!;
    const template = { ...service.template!, backup: service.declaredBackup };
    return { ...release, service: { ...service, template } };
  });
}
