import { create } from "@bufbuild/protobuf";
import { type BackupPolicy, BackupPolicySchema } from "../../../proto/gen/cluster/services/api/cluster_pb.ts";
import type { AppRevision, Service } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { isSamePolicy, parseBackup } from "../../spec/backup_plan.ts";
import { groupsOf } from "../../volumes/service_groups.ts";
import { requestedVolumes } from "../../spec/mounts.ts";
import { isTied } from "./service_groups.ts";

/**
 * Returns the services with the backup settings that apply in their templates. Services that share volumes get the same: the strictest
 * that any of them declares. Without any, they get `fallback`. If a pinned folder keeps one of them on its node, none fails over.
 */
export function withBackups(services: readonly Service[], fallback: BackupPolicy | undefined): Service[] {
  const groups = groupsOf(services, ({ template }) => requestedVolumes(template!));
  return services.map((service) => {
    const group = groups.find(({ members }) => members.includes(service))?.members ?? [service];
    const declared = group.flatMap(({ declaredBackup }) => declaredBackup ?? []);
    const wanted = declared.length > 1 ? strictest(declared) : declared.at(0) ?? fallback;
    const stays = group.length > 1 && group.some(isTied);
    const backup = wanted && stays ? { ...wanted, restoreAfterSeconds: 0 } : wanted;
    return { ...service, template: { ...service.template!, backup } };
  });
}

function strictest(policies: readonly BackupPolicy[]): BackupPolicy {
  const plans = policies.map((policy) => parseBackup(policy)!);
  const delays = plans.map((plan) => plan.restoreAfterSeconds).filter((seconds) => seconds > 0);
  return create(BackupPolicySchema, {
    everySeconds: Math.min(...plans.map(({ everySeconds }) => everySeconds)),
    copies: Math.max(...plans.map(({ copies }) => copies)),
    keep: Math.max(...plans.map(({ keep }) => keep)),
    restoreAfterSeconds: delays.length === 0 ? 0 : Math.min(...delays),
  });
}

/** Reports whether a revision declares these backup settings, for the application and for each of its services. */
export function isSameBackups(
  revision: AppRevision,
  { services, backup }: { services: readonly Service[]; backup: BackupPolicy | undefined },
): boolean {
  return isSamePolicy(revision.backup, backup) &&
    revision.services.every(({ service }) =>
      isSamePolicy(
        service!.declaredBackup,
        services.find(({ name }) => name === service!.name)?.declaredBackup,
      )
    );
}
