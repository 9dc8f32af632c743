/**
 * Converts Compose files to the `Application` that `deploy` sends; the agents know nothing about Compose.
 * model/ finds, interpolates and merges the files into a tree of values with source positions (value.ts), and
 * service/ converts each service. external_access.ts collects everything that the files access outside the
 * project, so that the user can be asked for consent.
 */

import { create } from "@bufbuild/protobuf";
import { MAX_SERVICES } from "../../agent/apps/core/limits.ts";
import { builtImage } from "../../agent/storage/images/built_images.ts";
import { ApplicationSchema } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { printable } from "../output/mod.ts";
import { serviceNameOf } from "../parse/values.ts";
import { withBaseTags } from "./base_images.ts";
import { buildOf } from "./build.ts";
import { Contents } from "./contents.ts";
import { noteDefaults } from "./defaults.ts";
import { linkServices, type ReadService } from "./dependencies.ts";
import { storedProject } from "./stored_project.ts";
import { refuseNamedAddresses } from "./fixed_addresses.ts";
import { closeLabeledUrls } from "./service/routes/proxy_labels.ts";
import { completeRoutes } from "./service/routes/service_routes.ts";
import { readService } from "./service/mod.ts";
import { linkNetworks } from "./service/namespace_keys.ts";
import { addDockerNetworks, dockerNetwork } from "./service/docker_names.ts";
import { pinReaders } from "./service/pinned_directories.ts";
import { closeInternalPorts } from "./service/internal_ports.ts";
import { settlePorts } from "./service/ports.ts";
import type { Project } from "./service_draft.ts";
import { addServiceAccesses } from "./service_access.ts";
import type { ComposeApplication, ComposeInput, ImageBuild } from "./types.ts";
import { activeProfiles, isActive, orphanSetting, readModel } from "./outline.ts";
import { noteUnusedSettings } from "./unused_settings.ts";
import { entriesOf, entryOf, invalid, type Mapping, plain, textsOf, type Value } from "./value.ts";
import { shareCopies } from "./volume_copies.ts";
import { parseImageName } from "../../runtime/image/reference.ts";

/**
 * Reads the Compose files of an application and the files to which they refer. Throws {@linkcode UsageError} with file, line,
 * column and key at the first error.
 */
export function readApplication(input: ComposeInput): ComposeApplication {
  const {
    model,
    name,
    composeName,
    variable,
    isNamedByFiles,
    isNamedByUser,
    variables,
    notes,
    reaches,
    files,
    folder,
  } = readModel(
    input,
  );
  const contents = new Contents(name);
  const active = activeServices(model, [
    ...activeProfiles(input, variables),
    ...profilesOf(model, input.services ?? []),
  ]);
  const sections = active.map(([, section]) => section);
  const project: Project = {
    name,
    model,
    sections,
    variables,
    reaches,
    notes,
    contents,
    localMounts: [],
    internalNetworks: { own: new Set(), ofOthers: input.kept?.internalNetworks ?? [] },
  };
  const services: ReadService[] = [];
  const builds: ImageBuild[] = [];
  for (const [key, section] of active) {
    const service = readService(key, { section, project });
    const other = services.find((each) => each.service.name === service.name);
    if (other !== undefined) {
      throw invalid(section, `it would have the same host name as the service ${other.key}`);
    }
    services.push({ key, section, service });
    const build = entryOf(section, "build");
    if (build !== undefined) {
      const policy = entryOf(section, "pull_policy");
      builds.push({
        ...buildOf(build, { image: builtImage(name, service.name), project }),
        ...policy !== undefined && plain(policy) === "build" && { isAlwaysBuilt: true },
      });
    }
  }
  useBuiltImages(services, name);
  const orderedBuilds = withBaseTags(builds, { services, reaches });
  linkNetworks(services);
  refuseNamedAddresses(services, project);
  linkServices(services);
  shareCopies(services.map(({ service }) => service.template));
  pinReaders(services.map(({ service }) => service));
  const inactive = [...entriesOf(entryOf(model, "services"))].filter(([key]) => !new Map(active).has(key));
  closeLabeledUrls(services, notes);
  closeInternalPorts(services, notes);
  completeRoutes(services, notes);
  settlePorts(services, notes);
  noteDefaults(services, project);
  noteUnusedSettings(input, project);
  for (const name of variables.withheld) {
    notes.add({
      kind: "action",
      text: `${printable(name)} is treated as unset, because Compose files cannot read HYPERCORE_* variables`,
    });
  }
  // Docker's names of the networks are outside a token's scope.
  const inDocker = input.kept?.isScoped ? [] : addDockerNetworks(services, { name, variable });
  const own = addServiceAccesses(services, { name, isNamedByFiles, reaches, inDocker });
  return {
    application: create(ApplicationSchema, {
      name,
      services: services.map(({ service }) => service),
      contents: contents.all,
      project: storedProject(input, {
        ...project,
        files,
        folder,
        builds,
        services: services.map(({ service }) => service),
      }),
    }),
    names: { name, composeName, isNamedByUser, folder: reaches.folder },
    kept: input.kept,
    internalNetworks: [...project.internalNetworks.own].flatMap((
      each,
    ) => [each, dockerNetwork(each, { name, variable })]),
    inactiveServices: inactive.map(([key]) => serviceNameOf(key)),
    orphans: orphanSetting(variables),
    notes: notes.all,
    localMounts: project.localMounts,
    excludedFolders: services.flatMap(({ service }) => service.excludedFolders),
    builds: orderedBuilds,
    folder: reaches.folder,
    userHome: variables.usedHome,
    ownsFolder: reaches.isInProject(reaches.folder),
    reaches: reaches.all,
    ownIfNew: isNamedByFiles ? own : [],
    ownByDirectory: isNamedByFiles || isNamedByUser ? [] : own,
    sourcePaths: [...reaches.sourcePaths.values()].filter(({ isStream }) => !isStream),
    mountedPaths: [],
    managed: reaches.managed,
  };
}

/** Returns the profiles of the services with these names. */
function profilesOf(model: Mapping, names: readonly string[]): string[] {
  return [...entriesOf(entryOf(model, "services"))].filter(([key]) =>
    names.map(serviceNameOf).includes(serviceNameOf(key))
  )
    .flatMap(([, section]) => entryOf(section, "profiles") ?? []).flatMap((value) => textsOf(value));
}

/** Returns the services without profiles, and those with an active profile. */
function activeServices(model: Mapping, profiles: readonly string[]): [string, Value][] {
  const services = entryOf(model, "services");
  const active = [...entriesOf(services)].filter(([, section]) => isActive(section, profiles));
  if (active.length === 0) {
    throw invalid(services ?? model, "there is no service, or none whose profile is active");
  }
  if (active.length > MAX_SERVICES) throw invalid(services!, `there are more than ${MAX_SERVICES} services`);
  return active.map(([key, section]) => [key, withoutEmptyTexts(section)]);
}

/**
 * Service keys for which Docker Compose treats an empty string, such as the result of `${PLATFORM:-}`, as
 * unset.
 */
const OPTIONAL_TEXTS = new Set(
  ("cgroup_parent container_name cpuset dns domainname hostname image ipc isolation mac_address network_mode pid platform " +
    "restart runtime stop_signal user userns_mode uts working_dir").split(" "),
);

function withoutEmptyTexts(section: Value): Value {
  if (section.kind !== "mapping") return section;
  const entries = [...section.entries].filter(([key, value]) =>
    !(OPTIONAL_TEXTS.has(key) && [plain(value)].flat().join() === "")
  );
  return { ...section, entries: new Map(entries) };
}

/**
 * Points each service with a `build` section at the image name that the cluster uses for that build. Services
 * that reuse such a service's `image` get the same name.
 */
function useBuiltImages(services: readonly ReadService[], application: string): void {
  const nameOf = ({ service }: ReadService) => parseImageName(service.template.imageRef)?.name;
  const building = services.filter(({ section }) => entryOf(section, "build") !== undefined);
  const builders = new Map(building.map((each) => [nameOf(each), each]));
  for (const each of services) {
    const builder = building.includes(each) ? each : builders.get(nameOf(each));
    if (builder !== undefined) {
      each.service.template.imageRef = builtImage(application, builder.service.name);
    }
  }
}
