import { existsSync } from "node:fs";
import { executablePath } from "../runtime/deno/executable_path.ts";
import { directoryForChild } from "../runtime/lib/processes.ts";

/**
 * Starts this program with other arguments, detached from this terminal and process group. With systemd, it
 * also leaves the login session, whose processes logind may kill. Throws if it cannot be started.
 */
export async function startDetached(args: readonly string[]): Promise<void> {
  // Get the words of this process's command line that come before `Deno.args`: Deno's own options and the
  // main module.
  const words = (await Deno.readTextFile("/proc/self/cmdline")).split("\0").slice(1, -1 - Deno.args.length);
  const command = ["setsid", "--fork", executablePath(), ...words, ...args];
  const scope = ["systemd-run", Deno.uid() === 0 ? "--system" : "--user", "--scope", "--collect"];
  if (existsSync("/run/systemd/system") && await succeeds([...scope, ...command])) return;
  if (!await succeeds(command)) throw new Error("setsid has failed");
}

async function succeeds([program, ...args]: readonly string[]): Promise<boolean> {
  const command = new Deno.Command(program, {
    args,
    cwd: directoryForChild(),
    stdin: "null",
    stdout: "null",
    stderr: "null",
  });
  return (await command.spawn().status).success;
}
