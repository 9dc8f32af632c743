/** The part of `hypercore node disallow` that deals with the workloads which use the withdrawn entries. */

import { GrantService, type GrantUsers } from "../../../proto/gen/hypercore/v1/grant_pb.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { connectApi } from "../../client/mod.ts";
import { isRootOnNode } from "../../client/on_node.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { requireConfirmation } from "../../output/confirmation.ts";
import { formatLines, formatTable } from "../../output/mod.ts";

interface Command {
  options: ClientOptions & { yes?: true };
  io: Io;
}

const REMEDY =
  'A workload loses its access when it starts again, for example after "hypercore restart NAME".';

/**
 * Lists the workloads that need these entries, and asks whether to stop them. Returns false if the agent
 * cannot be asked. Throws {@linkcode CommandError} unless the user agrees.
 */
export async function confirmStop(entries: string[], { options, io }: Command): Promise<boolean> {
  let found: GrantUsers;
  try {
    if (!isRootOnNode({ options, io })) {
      throw new Error("this machine's agent is not running, or not selected");
    }
    found = await connectApi(options, io).client(GrantService).listUsers({ entries }, { timeoutMs: 0 });
  } catch (error) {
    await io.err(formatLines([`warning: no running workload is stopped: ${reasonOf(error)}. ${REMEDY}`]));
    return false;
  }
  if (found.users.length === 0) return true;
  const rows = found.users.map(({ workload, node, grants }) => [workload, node, grants.join(" ")]);
  await io.err(
    `These workloads are stopped. Jobs fail, and the others start again once they are allowed:\n${
      formatTable(["WORKLOAD", "NODE", "NEEDS"], rows)
    }`,
  );
  if (options.yes) return true;
  const action = "Cannot disallow what workloads use";
  await requireConfirmation("Stop these workloads?", { action, io, remedy: "--yes stops them" });
  return true;
}

/** Stops the workloads that need these withdrawn entries. Throws {@linkcode CommandError} if one may still run. */
export async function stopUsers(entries: string[], { options, io }: Command): Promise<void> {
  const { users, problems } = await connectApi(options, io).client(GrantService)
    .stopUsers({ entries }, { timeoutMs: 0 }).catch((error) => ({ users: [], problems: [reasonOf(error)] }));
  await io.err(formatLines(users.map(({ workload, node }) => `Stopped ${workload} on ${node}.`)));
  if (problems.length === 0) return;
  throw new CommandError(`Cannot stop all users of the withdrawn grants: ${problems.join("; ")}. ${REMEDY}`);
}
