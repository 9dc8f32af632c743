import { existsSync } from "node:fs";
import { BACKUP_CGROUP } from "../lib/mounts.ts";
import type { Command } from "../volumes/sandbox.ts";
import { MemoryCgroup } from "./cgroup.ts";

/**
 * Shell script that runs a command in the cgroup `$0`. That cgroup is outside the agent's service, so systemd
 * does not stop the command when the agent exits. `--pdeathsig` makes the kernel kill it instead.
 */
const ENTER = /* sh */ 'mkdir -p "$0" && echo 0 >"$0/cgroup.procs" && exec setpriv --pdeathsig KILL "$@"';

/**
 * Wraps a command so that the kernel kills it before any workload when memory runs out. Otherwise, the
 * command would inherit the agent's protection from the OOM killer.
 *
 * The command runs in the parent cgroup of the containers in the containerd `namespace`, if that cgroup
 * exists, and so shares their memory limit. If it ran outside, the agent would lower that limit to make up
 * for the command's memory, and the kernel would kill a container instead of the command.
 */
export function withOomKillPriority({ program, args }: Command, namespace: string | undefined): Command {
  const parent = namespace !== undefined && Deno.uid() === 0 && MemoryCgroup.top().child(namespace).dir;
  const enter = parent && existsSync(parent) ? ["sh", "-c", ENTER, `${parent}/${BACKUP_CGROUP}`] : [];
  return { program: "choom", args: ["--adjust", "1000", "--", ...enter, program, ...args] };
}
