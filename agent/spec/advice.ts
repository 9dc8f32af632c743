/** Advice that many messages give, with what following it destroys. See "Data of services" in docs/development/rules.md. */

/** Returns the advice to give up nodes, which begins with "run". `names` are the command's arguments. */
export function adviseNodeLost(names = "NODE"): string {
  return `run "hypercore node lost ${names}", which gives up all data that no other node or backup has`;
}

/** Returns the advice to give a plain folder snapshots, which begins with "run". */
export function adviseSnapshots(volume: string): string {
  return `run "hypercore volume set ${volume} --snapshots", which makes it a disk image and restarts its workloads`;
}
