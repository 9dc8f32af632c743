/** The ways in which `up` differs from `deploy`, in order to behave like `docker compose up --detach`. */

import { create } from "@bufbuild/protobuf";
import { AppService, MergeSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Api, connectApi } from "../../../client/mod.ts";
import type { ComposeApplication } from "../../../compose/types.ts";
import { UsageError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import type { DeployOptions } from "../deployment/deployment.ts";

/**
 * Applies the flags of `up`, such as `--scale`, to a project. Throws {@linkcode UsageError} if `--scale`
 * names an unknown service.
 */
export async function projectForUp(
  project: ComposeApplication,
  { options, io }: { options: DeployOptions; io: Io },
): Promise<ComposeApplication> {
  const { application, inactiveServices } = project;
  const counts = new Map(options.scale);
  const unknown = counts.keys().find((name) => !application.services.some((each) => each.name === name));
  if (unknown !== undefined) {
    throw new UsageError(
      `--scale: "${application.name}" has no service "${unknown}", or its profile is not active`,
    );
  }
  const services = application.services.map((service) => {
    const replicas = counts.get(service.name);
    if (replicas === undefined) return service;
    return { ...service, replicas, declaredReplicas: service.replicas ?? 0, isDisabled: replicas === 0 };
  });
  const merge = create(MergeSchema, {
    inactiveServices: [...inactiveServices],
    removesOrphans: options.removeOrphans ?? project.orphans === "remove",
    ignoresOrphans: project.orphans === "ignore",
    keepsExisting: options.recreate === false,
    requiresHealth: options.wait,
    waitSeconds: options.waitTimeout,
  });
  const merged = {
    ...project,
    unscaled: application.services,
    application: { ...application, services, merge },
  };
  if (options.build === true || options.fromDocker || options.printRequest) return merged;
  return await withExistingBuilds(merged, connectApi(options, io));
}

/**
 * Changes a project to build only the images that the cluster lacks. For the other images, the services use
 * the deployed build, or the user's own newer one.
 */
export async function withExistingBuilds(project: ComposeApplication, api: Api): Promise<ComposeApplication> {
  const { application } = project;
  if (project.builds.length === 0) return project;
  const { digests } = await api.client(AppService).listBuilds({ application: application.name })
    .catch(api.failure(`Cannot deploy "${application.name}"`));
  const existing = project.builds.filter(({ image, isAlwaysBuilt }) => image in digests && !isAlwaysBuilt);
  const services = application.services.map((service) => {
    const template = service.template;
    if (!existing.some(({ image }) => image === template.imageRef)) return service;
    return { ...service, template: { ...template, imageDigest: digests[template.imageRef] } };
  });
  const builds = project.builds.filter((build) => !existing.includes(build));
  return { ...project, builds, application: { ...application, services } };
}
