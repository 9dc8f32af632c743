import { ClusterService, type WorkloadState } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { exitCode, UsageError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { composeState } from "../../../output/compose_json.ts";
import { requireConfirmation } from "../../../output/confirmation.ts";
import { formatLines } from "../../../output/mod.ts";
import { findProject, resolveApplication } from "../../../current_project/mod.ts";
import { deleteVolumes, isAnonymousOf, type MountingService } from "./service_volumes.ts";
import { findRemovable, removeTargets } from "./stop.ts";
import type { Selection, TargetOptions, Targets } from "./targets.ts";

type RemoveOptions = TargetOptions & { force?: true; stop?: true };

/**
 * Runs `hypercore remove`. Named applications and workloads are removed whatever their state. Services behave
 * as with `docker compose rm`: only stopped services lose their replicas, after confirmation, and `--volumes`
 * deletes only their anonymous volumes. Without arguments, it applies to all active services of the project.
 */
export async function rm(given: readonly string[], options: RemoveOptions, io: Io): Promise<number> {
  const isNamed = given.length > 0 || options.id !== undefined;
  const targets = await findRemovable(isNamed ? given : await projectServices(options, io), options, io);
  const whole = targets.selections.filter(({ services }) => services.length === 0);
  const services = await removableServices(targets, options);
  if (services.length > 0 && !options.force) await confirm(services, io);
  const parts = Array.from(
    Map.groupBy(services, ({ application }) => application),
    ([application, own]): Selection => ({ application, services: own.map(({ service }) => service) }),
  );
  const code = await removeTargets({ ...targets, selections: [...whole, ...parts] });
  if (code === exitCode.ok && options.volumes && services.length > 0) {
    await deleteVolumes((name) => services.some((each) => isAnonymousOf(each, name)), targets);
  }
  return code;
}

async function projectServices(options: RemoveOptions, io: Io): Promise<string[]> {
  const project = await findProject({ options, io });
  if (!project?.services.size) {
    throw new UsageError("remove what? Give a name, or run this in a project directory");
  }
  await resolveApplication(undefined, { options, io, removes: true }); // This throws if the Compose files name an application that was not deployed from this directory.
  return [...new Set(project.activeServices ?? project.services.values())].map((service) =>
    `${project.name}/${service}`
  );
}

/** Returns the selected services that have replicas. Running services are removable only with `--stop`. */
async function removableServices(
  { selections, api, io }: Targets,
  { stop }: RemoveOptions,
): Promise<MountingService[]> {
  const selected = selections.flatMap(({ application, services }) =>
    services.map((service) => ({ application, service }))
  );
  if (selected.length === 0) return [];
  const { states } = await api.client(ClusterService).list({}).catch(api.failure("Cannot list workloads"));
  const workloads = states.flatMap(({ workloads }) => workloads);
  const removable = [];
  for (const { application, service } of selected) {
    const isOwn = ({ sourceRequest }: WorkloadState) =>
      sourceRequest?.replica?.application === application && sourceRequest.replica.service === service;
    const replicas = workloads.filter(isOwn);
    if (!stop && replicas.some((each) => !["exited", "removing"].includes(composeState(each)))) {
      await io.err(
        formatLines([`note: ${service} is not stopped, so it was not removed; --stop removes it too`]),
      );
    } else if (replicas.length > 0) {
      removable.push({ application, service, mounts: replicas[0].sourceRequest!.mounts });
    }
  }
  return removable;
}

async function confirm(services: readonly MountingService[], io: Io): Promise<void> {
  const names = services.map(({ service }) => service).join(", ");
  const action = `Cannot remove ${names}`;
  await requireConfirmation(`Remove ${names}?`, { action, io, remedy: "--force confirms it" });
}
