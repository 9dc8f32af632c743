import type { Io } from "../io.ts";

/** Returns the home directory of the user who has run `sudo`; undefined without `sudo`, and for an unknown user. */
export function homeOfSudoUser(io: Pick<Io, "env" | "readTextFile">): string | undefined {
  const user = io.env("SUDO_USER");
  if (!user) return undefined;
  return homesOfAccounts(io).get(user) ?? homesIn(askNameService(user)).get(user);
}

/** Returns the home directories in /etc/passwd, by the names of their users. */
export function homesOfAccounts(io: Pick<Io, "readTextFile">): Map<string, string> {
  try {
    return homesIn(io.readTextFile("/etc/passwd"));
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return new Map();
    throw error;
  }
}

function homesIn(passwd: string): Map<string, string> {
  const accounts = passwd.split("\n").map((line) => line.split(":"));
  return new Map(
    accounts.filter((fields) => fields[5]?.startsWith("/")).map((fields) => [fields[0], fields[5]]),
  );
}

/** Returns the passwd line of a user of a directory service such as LDAP; empty if there is none. */
function askNameService(user: string): string {
  try {
    const { stdout } = new Deno.Command("getent", { args: ["passwd", "--", user] }).outputSync();
    return new TextDecoder().decode(stdout);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return ""; // macOS has no getent.
    throw error;
  }
}
