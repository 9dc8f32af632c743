import { existsSync } from "node:fs";
import { BACKUP_CGROUP } from "../lib/mounts.ts";
import type { Command } from "../volumes/sandbox.ts";
import { MemoryCgroup } from "./cgroup.ts";

/** Runs a command in the cgroup `$0`. There systemd no longer ends it with the agent, so the kernel must. */
const ENTER = /* sh */ 'mkdir -p "$0" && echo 0 >"$0/cgroup.procs" && exec setpriv --pdeathsig KILL "$@"';

/**
 * Returns a command that the kernel ends before any workload when memory is full. Otherwise it would inherit the agent's protection.
 *
 * It runs under the common limit of the containers of the containerd `namespace`, if one has run. Outside, it would lower that limit, and
 * a container would die in its place.
 */
export function firstToDie({ program, args }: Command, namespace: string | undefined): Command {
  const parent = namespace !== undefined && Deno.uid() === 0 && MemoryCgroup.top().child(namespace).dir;
  const enter = parent && existsSync(parent) ? ["sh", "-c", ENTER, `${parent}/${BACKUP_CGROUP}`] : [];
  return { program: "choom", args: ["--adjust", "1000", "--", ...enter, program, ...args] };
}
