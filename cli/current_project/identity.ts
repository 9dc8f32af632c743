/**
 * Keeps two Compose projects from becoming one application. Their names can lead to the same application name, and two
 * machines can have a directory of the same name. So the cluster stores which project has deployed an application.
 */

import { create } from "@bufbuild/protobuf";
import { Code, ConnectError } from "@connectrpc/connect";
import { AppService, type GetFoldersResponse } from "../../proto/gen/hypercore/v1/app_pb.ts";
import { type ProjectIdentity, ProjectIdentitySchema } from "../../proto/gen/hypercore/v1/project_pb.ts";
import { fileIdOf } from "../../runtime/access/write_history.ts";
import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../client/mod.ts";
import { findApplication } from "../client/names.ts";
import { isRootOnNode } from "../client/on_node.ts";
import { confirmDespiteYes } from "../output/confirmation.ts";
import { composeNameOf, formerName, normalizedName } from "../compose/project_name.ts";
import type { NamedProject } from "../compose/types.ts";
import type { Io } from "../io.ts";
import type { ClientOptions, ConsentOptions } from "../options/mod.ts";
import { formatLines } from "../output/mod.ts";
import { CHECKED_OUT, readConsent } from "./stored_consent.ts";

/** The value of `--grant` that confirms that a project is the one which has deployed its application. */
export const SAME_PROJECT = "same-project";

/** The options and streams of a command that reads a project. */
export interface ProjectCommand {
  options: ClientOptions & ConsentOptions & { fromDocker?: boolean; dryRun?: true; isAgentOptional?: true };
  io: Io;
}

/**
 * Returns what the cluster knows about an application. The result is empty if the token may not read that, except for
 * `isDeployed`.
 */
export async function lookUp(
  application: string,
  { options, io }: ProjectCommand,
): Promise<Pick<GetFoldersResponse, "isDeployed"> & Partial<GetFoldersResponse>> {
  const api = connectApi(options, io);
  return await api.client(AppService).getFolders({ application }).catch(async (error) => {
    if (ConnectError.from(error).code !== Code.PermissionDenied) {
      api.failure(`Cannot find "${application}"`)(error);
    }
    return { isDeployed: await findApplication(api, application) !== undefined };
  });
}

type Known = Awaited<ReturnType<typeof lookUp>>;

/** Returns a project's application. That has the name which release 0.6.0 chose, if it still exists under that name. */
export async function applicationOf(composeName: string, command: ProjectCommand): Promise<string> {
  const [name, former] = [normalizedName(composeName), formerName(composeName)];
  if (former === undefined || isTaken(await lookUp(name, command))) return name;
  const known = await lookUp(former, command);
  const owner = known.folders?.identity?.name;
  return (owner ? owner === composeName : isTaken(known)) ? former : name;
}

/** Returns the value of COMPOSE_PROJECT_NAME. An application keeps its first value, which may name its data. */
export function variableOf(
  { name, composeName }: NamedProject,
  known: Known,
  { options }: ProjectCommand,
): string {
  const identity = known.folders?.identity;
  // An agent of 0.6.0 would not store another value.
  if (known.project === undefined) return identity?.variable ?? name;
  if (options.fromDocker && !known.isDeployed) return composeName;
  if (identity !== undefined && (isTaken(known) || ["", composeName].includes(identity.name))) {
    // Any token can store a value, which must not lead root to the data of another application.
    return normalizedName(identity.variable) === name ? identity.variable : name;
  }
  const isOlder = identity === undefined && (isTaken(known) || known.folders?.claims !== undefined);
  // The names that the files derive from the value must be within a token's scope.
  return isOlder || known.project.isScoped ? name : composeName;
}

/**
 * Asks for confirmation if the application may belong to another project, and throws like {@linkcode
 * confirmDespiteYes}. Returns the identity that a deployment stores, unless the agent cannot store it.
 */
export async function confirmProject(
  project: NamedProject,
  { known, verb, leavesNode, ...command }: ProjectCommand & {
    known: Known;
    verb: "deploy" | "run" | "remove";
    /** Whether the user has already chosen to deploy the application from another node. */
    leavesNode?: boolean;
  },
): Promise<ProjectIdentity | undefined> {
  if (known.project === undefined) return undefined;
  const { name, composeName, folder } = project;
  const { options, io } = command;
  const stored = isTaken(known) ? known.folders?.identity : undefined;
  const variable = variableOf(project, known, command);
  const isCheckout = folder !== undefined &&
    (await readConsent({ folder, application: { name } }, io)).allowed.includes(CHECKED_OUT);
  // The application's own name says nothing about the project's if Hypercore chose it, or if 0.6.0 accepted it.
  const isAlias = composeName === name && isTaken(known) &&
    (isCheckout || (project.isNamedByUser ? variable === name : folder === known.folders?.home?.folder));
  const place = folder !== undefined && isRootOnNode(command) ? placeOf(folder, known) : undefined;
  const identity = create(ProjectIdentitySchema, {
    name: isAlias ? stored?.name : composeName,
    variable,
    place: place ?? stored?.place,
  });
  const home = known.folders?.home;
  const isAtHome = home !== undefined && home.nodeId === known.nodeId && home.folder === folder;
  const mayMove = isCheckout || isAtHome || leavesNode;
  const isUnclaimed = name === formerName(composeName) && isTaken(known) && !stored?.name &&
    (place !== undefined || composeNameOf(known.project.directoryName) !== composeName);
  const doubt = stored?.name && stored.name !== identity.name
    ? `belongs to the project "${stored.name}", and this project is "${composeName}"`
    : !mayMove && place && stored?.place && isElsewhere(stored.place, place)
    ? `was deployed by root on ${stored.place.node}, and this node is ${place.node}`
    : isUnclaimed && `has a shortened name, which other projects than "${composeName}" can have too`;
  if (doubt && !options.grant?.includes(SAME_PROJECT)) {
    const otherwise = verb === "remove" ? "leave it alone" : `give this project another name with -p NAME`;
    await confirmDespiteYes(formatLines([`! the application "${name}" ${doubt}`]), {
      action: `Cannot ${verb} "${name}"`,
      reason: "the application and its data may belong to another project",
      advice:
        `if it is this project's, confirm in a terminal or add ${commandLine`--grant ${SAME_PROJECT}`}; if not, ${otherwise}`,
      isDryRun: options.dryRun,
      io,
    });
  }
  return identity;
}

/** Whether an application is deployed, or has left data. */
function isTaken({ isDeployed, project, folders }: Known): boolean {
  return isDeployed ||
    (project?.hasData ?? Boolean(folders?.claims?.volumes.length || folders?.rootMounts.length));
}

function placeOf(folder: string, { node = "", nodeId = "" }: Known) {
  const fileId = fileIdOf(folder);
  // Machines that are clones of one image have the same file ids.
  const directoryId = fileId &&
    `${Deno.readTextFileSync("/proc/sys/kernel/random/boot_id").trim()}/${fileId}`;
  return { node, nodeId, directoryId };
}

/** Whether two places share nothing. A node can be renamed or installed again, and one machine can run several nodes. */
function isElsewhere(stored: ReturnType<typeof placeOf>, here: ReturnType<typeof placeOf>): boolean {
  return (["node", "nodeId", "directoryId"] as const).every((key) =>
    here[key] === "" || here[key] !== stored[key]
  );
}
