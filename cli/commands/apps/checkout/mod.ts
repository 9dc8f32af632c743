/**
 * `hypercore checkout`: writes a deployed project to a local directory. new_home_node.ts makes this node the
 * application's home node, and stored_files.ts writes the files that are not in a volume. See
 * docs/guides/files.md.
 */

import { resolve } from "node:path";
import { RootAccess } from "../../../../agent/node/root_access.ts";
import { checkoutCommand } from "../../../../agent/spec/advice.ts";
import { AppService, type GetFoldersResponse } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import type { GetProjectResponse } from "../../../../proto/gen/hypercore/v1/project_pb.ts";
import { commandLine } from "../../../../runtime/lib/wording/command_line.ts";
import { connectApi } from "../../../client/mod.ts";
import { isRootOnNode } from "../../../client/on_node.ts";
import { nameOfDirectory } from "../../../compose/model/project_files.ts";
import { realPath } from "../../../compose/external_access.ts";
import { isConfirmed } from "../../../input.ts";
import { untilInterrupted } from "../../../interrupt.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { formatLines, printable } from "../../../output/mod.ts";
import { grantConsent } from "../consent/mod.ts";
import { checkoutConsent } from "../consent/review.ts";
import { recordCheckout } from "../consent/writers.ts";
import { requireClosedDirectory } from "../mounts/home.ts";
import {
  lackingPaths,
  type NewHomeNode,
  planNewHomeNode,
  takeHome,
  withoutLiveFiles,
} from "./new_home_node.ts";
import { type Checkout, compareStoredFiles, writeStoredFiles } from "./stored_files.ts";

/**
 * Runs `hypercore checkout APP [FOLDER]`. If root names a directory on a node and the application has a home
 * node, this node becomes the new home node.
 */
export async function checkout(
  application: string,
  given: string | undefined,
  options: ClientOptions,
  io: Io,
): Promise<void> {
  const api = connectApi(options, io);
  const action = `Cannot check out "${application}"`;
  using interrupt = untilInterrupted(io);
  const fail = api.failure(action, interrupt);
  const apps = api.client(AppService);
  const known = await apps.getFolders({ application }, interrupt.callOptions).catch(fail);
  const isRoot = isRootOnNode({ options, io });
  const chosen = given ?? (isRoot ? await offerKnownPath(application, { known, io }) : undefined);
  const folder = resolve(io.cwd(), chosen ?? application);
  const checkout = { application, folder, action, interrupt, options, api, io };
  const home = chosen !== undefined && isRoot ? await planNewHomeNode(known, checkout) : undefined;
  const root = new RootAccess(options.dataDir, application);
  const isNewHomeNode = home !== undefined && known.folders?.home !== undefined;
  if (isNewHomeNode) requireClosedDirectory(home.folder, { root, action });
  // Fetch the project's files from the cluster, unless this checkout gives a new home node to an application
  // that is no longer deployed. The cluster then has only the application's managed directories, and no
  // project files.
  const stored = home === undefined || known.isDeployed
    ? await apps.getProject({ application }, interrupt.callOptions).catch(fail)
    : undefined;
  const lines = await bringFiles(stored, { home, checkout });
  await recordCheckout(home?.folder ?? folder, { ...checkout, folders: home?.record });
  const project = { folder: home?.folder ?? realPath(folder), application: { name: application } };
  await grantConsent([await checkoutConsent(project, io)], { paragraphs: [], options: {}, action, io });
  if (isNewHomeNode) await root.addProject(home.folder);
  if (home !== undefined) lines.push(...await takeHome(home, checkout), ...lackingPaths(home));
  const kept = home === undefined ? known.folders?.home : undefined;
  const args = [
    ...[application, known.folders?.identity?.name].includes(nameOfDirectory(folder))
      ? []
      : ["-p", application],
    ...stored?.project?.arguments ?? [],
    ...home?.isCovered ? ["up"] : ["up", "--no-build"],
  ];
  lines.push(
    kept === undefined
      ? `to deploy it, run in that directory: ${commandLine`hypercore ${args}`}`
      : `This is only a copy: the project's home stays ${kept.folder} on ${kept.node}. To make another node the home node, run ${
        checkoutCommand(application, kept)
      } there as root.`,
  );
  await io.out(formatLines(lines));
}

/**
 * Asks at a terminal whether this node should become the home node, using the same project path as the
 * current home node. Returns that path if the user agrees.
 */
async function offerKnownPath(
  application: string,
  { known, io }: { known: GetFoldersResponse; io: Io },
): Promise<string | undefined> {
  const home = known.folders?.home;
  if (home === undefined || home.nodeId === known.nodeId || !io.stdinIsTerminal) return undefined;
  await io.err(formatLines([
    `The project "${application}" is at ${home.folder} on ${home.node}.`,
    `Answer yes to make this node its home node, or no for a copy of its Compose files in ./${application}.`,
  ]));
  const question = printable(`Make ${home.folder} on ${known.node} its home?`, Infinity);
  return await isConfirmed(question, io) ? home.folder : undefined;
}

/**
 * Writes the project files that the cluster has stored into the new project directory, unless that directory
 * already has files. Returns the lines that `checkout` prints about the files, such as which ones are
 * missing.
 */
async function bringFiles(
  stored: GetProjectResponse | undefined,
  { home, checkout }: { home: NewHomeNode | undefined; checkout: Checkout },
): Promise<string[]> {
  if (stored === undefined) {
    return home?.isCovered || home?.hasFiles
      ? []
      : ['missing: the Compose files, which "down" has removed from the cluster'];
  }
  const { revision, cause } = stored;
  const project = home === undefined ? stored.project! : withoutLiveFiles(stored.project!, home);
  const { application, folder } = checkout;
  const listed = (missing: string[]) => [...project.missing, ...missing].map((each) => `missing: ${each}`);
  if (home?.isCovered || home?.hasFiles) return listed(compareStoredFiles(project.files, folder));
  if (home?.isEmpty) await Deno.remove(home.folder);
  const missing = await writeStoredFiles(project.files, checkout);
  return [
    `wrote revision ${revision} of ${application} to ${folder}; it was deployed from ${project.folder}`,
    ...cause === "deploy" ? [] : [
      `the application was last changed by "${cause}", so these files may differ from what runs; "hypercore up --dry-run" shows the differences`,
    ],
    ...project.dataFolders.length === 0
      ? []
      : [`the data of ${project.dataFolders.join(", ")} stays in the cluster`],
    ...listed(missing),
    `read these files and links before you deploy them: anyone who may deploy ${application} could have written them`,
  ];
}
