/** Advice that many messages give, with what following it destroys. See "Data of services" in docs/development/rules.md. */

import { shellWord } from "../../runtime/lib/text.ts";

/** The advice for a node whose data directory is to go. Its covered folders would be left as empty ones. */
export const RELEASE_DIRECTORIES =
  'run "hypercore agent --release-folders", which unmounts the managed directories and deletes no data';

/** Returns the advice to give up nodes, which begins with "run". `names` are the command's arguments. */
export function adviseNodeLost(names = "NODE"): string {
  return `run "hypercore node lost ${names}", which discards all data that no other node or backup has`;
}

/** Returns the advice to give a plain folder snapshots, which begins with "run". */
export function adviseSnapshots(volume: string): string {
  return `run "hypercore volume set ${volume} --snapshots", which makes it a disk image and restarts its workloads`;
}

/** Returns the ways to end an application's covered folders on a node, which begin with "as root". */
export function adviseEndOfHome(node: string): string {
  return `as root in the project's directory on ${node}, run "hypercore down --to-docker", which turns managed directories back into plain ones, even without Docker`;
}

/** Returns the quoted command that makes a node the home node of an application. It has the path of the present `home`, if there is one. */
export function checkoutCommand(application: string, home: { folder: string } | undefined): string {
  const path = home?.folder ?? "DIR";
  return `"hypercore checkout ${application} ${/^[\w./-]+$/.test(path) ? path : shellWord(path)}"`;
}
