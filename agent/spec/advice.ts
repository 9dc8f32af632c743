/**
 * Remedies that many messages share. Each says which data it destroys, if any. See "Data of services" in
 * docs/development/rules.md.
 */

import { commandLine } from "../../runtime/lib/wording/command_line.ts";

/**
 * The advice before deleting a node's data directory. Without this step, the node's managed directories would
 * be left empty.
 */
export const RELEASE_DIRECTORIES =
  'run "hypercore agent --release-folders", which unmounts the managed directories and deletes no data';

/**
 * Returns the advice to declare a node lost, as a phrase that begins with "run".
 */
export function adviseNodeLost(name = "NODE"): string {
  return `run "${commandLine`hypercore node lost ${name}`}", which discards all data that no other node or backup has`;
}

/**
 * Returns the advice to enable snapshots for a volume that is stored as a plain directory, as a phrase that
 * begins with "run".
 */
export function adviseSnapshots(volume: string): string {
  return `run "${commandLine`hypercore volume set ${volume} --snapshots`}", which makes it a disk image and restarts its workloads`;
}

/**
 * Returns the advice on how to turn an application's managed directories on a node back into plain
 * directories, as a phrase that begins with "as root".
 */
export function adviseEndOfHome(node: string): string {
  return `as root in the project's directory on ${node}, run "hypercore down --to-docker", which turns managed directories back into plain ones, even without Docker`;
}

/**
 * Returns the quoted `checkout` command that makes a node the home node of an application. It uses the
 * project directory of the current `home`, if there is one.
 */
export function checkoutCommand(application: string, home: { folder: string } | undefined): string {
  const path = home?.folder ?? "DIR";
  return `"${commandLine`hypercore checkout ${application} ${path}`}"`;
}
