/**
 * Chooses the program for a command line. The time that a program needs to start grows with its size, so
 * tools/build.sh bundles everyday.ts and simple.ts as small programs of their own.
 */

/** The commands of each small program. tools/launcher.sh names them too. */
export const SMALL_PROGRAMS: Readonly<Record<string, readonly string[]>> = {
  everyday: ["list", "ps", "logs", "exec"],
  simple: [
    ...["attach", "cp", "extend", "inspect", "port-forward", "stats", "events"],
    ...["node list", "node ls", "image list", "image ls"],
    ...["volume create", "volume inspect", "volume list", "volume ls"],
    ...["audit", "certificates", "token", "context", "login", "logout", "secret", "settings", "webhook"],
  ],
};

/** Returns the name of the small program that runs a command line; undefined if it needs the large program. */
export function smallProgramOf(args: readonly string[]): string | undefined {
  return Object.keys(SMALL_PROGRAMS).find((program) => beginsWithCommand(args, SMALL_PROGRAMS[program]));
}

/** Reports whether a command line begins with one of the commands. The name of a subcommand has two words. */
export function beginsWithCommand(args: readonly string[], names: readonly string[]): boolean {
  return names.some((name) => name.split(" ").every((word, at) => word === args[at]));
}
