import { commandLine } from "../../runtime/lib/wording/command_line.ts";
import { printable } from "../output/mod.ts";
import type { SshDestination } from "../parse/ssh_destination.ts";

/** Exit code of a shell that does not find a program. */
export const NOT_FOUND = 127;

/**
 * ssh settings that override the user's configuration, so that a dead machine makes the command fail and
 * settings for interactive logins do not apply.
 */
const SETTINGS = [
  "ConnectTimeout=30",
  "ServerAliveInterval=30",
  "ClearAllForwardings=yes",
  "RemoteCommand=none",
];

/** Returns the ssh arguments that run a one-line script with `sh`, whatever the user's login shell is. */
export function sshArgs({ login, port }: SshDestination, script: string): string[] {
  return [
    ...["-a", "-x", ...SETTINGS.flatMap((setting) => ["-o", setting])],
    ...port === undefined ? [] : ["-p", String(port)],
    ...["--", login, commandLine`sh -c ${script}`],
  ];
}

/** Returns a script that runs a command as root. With `mayAsk`, sudo can ask for a password, which needs a terminal. */
export function asRoot(command: string, { mayAsk = false } = {}): string {
  return `if [ "$(id -u)" = 0 ]; then ${command}; else sudo ${mayAsk ? "" : "-n "}${command}; fi`;
}

/** Returns why ssh or its remote command has failed, in one line. */
export function sshReason(code: number | null, stderr: string): string {
  const line = stderr.trim().split("\n").at(-1)!.replace(/^hypercore: /, "");
  if (line.startsWith("Host key verification failed")) {
    return "Host key verification failed; log in once with ssh to see why";
  }
  return printable(line, 500) || `ssh exited with ${code === null ? "a signal" : `code ${code}`}`;
}
