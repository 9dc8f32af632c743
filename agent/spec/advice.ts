/** Advice that many messages give, with what following it destroys. See "Data of services" in docs/development/rules.md. */

/** Returns the advice to give up nodes, which begins with "run". `names` are the command's arguments. */
export function adviseNodeLost(names = "NODE"): string {
  return `run "hypercore node lost ${names}", which gives up all data that no other node or backup has`;
}
