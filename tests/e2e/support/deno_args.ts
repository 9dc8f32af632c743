import { existsSync } from "node:fs";
import { smallProgramOf } from "../../../cli/small_programs.ts";
import { POLL_INTERVAL_VARIABLE } from "../../../runtime/deno/socket_polling.ts";

const ROOT = new URL("../../../", import.meta.url).pathname;

/** Flags with which users run it. */
const FLAGS = flagsIn(`${ROOT}tools`)!;
export const V8_FLAGS = FLAGS.find((flag) => flag.startsWith("--v8-flags"))!;
/** Environment with which users run the agent, as in tools/launcher.sh. */
export const LAUNCHER_ENV = { [POLL_INTERVAL_VARIABLE]: "1" };

/**
 * Returns the arguments with which Deno runs `hypercore`: the bundle in the directory $HYPERCORE_BUNDLE, as users run it
 * and with half the CPU time per start, or else the sources.
 */
export function denoArgs(
  args: readonly string[],
  flags: readonly string[] = [],
  bundle = Deno.env.get("HYPERCORE_BUNDLE"),
): string[] {
  const program = bundle === undefined
    ? ["-A", "--no-check", "--config", `${ROOT}deno.json`, `${ROOT}main.ts`]
    : [...launcherFlags(bundle, args), `${bundle}/main.js`];
  return ["run", ...flags, ...program, ...args];
}

/** Returns the program and arguments that run `hypercore`: the executable $HYPERCORE_PROGRAM, or else Deno with {@linkcode denoArgs}. */
export function invocation(
  args: readonly string[],
  flags: readonly string[] = [],
  bundle?: string,
): [program: string, args: string[]] {
  const executable = Deno.env.get("HYPERCORE_PROGRAM");
  return executable !== undefined && flags.length === 0 && bundle === undefined
    ? [executable, [...args]]
    : [denoOf(bundle), denoArgs(args, flags, bundle)];
}

/** Returns the Deno that runs a bundle. The bundle of an earlier build can have its own. */
function denoOf(bundle: string | undefined): string {
  return bundle !== undefined && existsSync(`${bundle}/deno`) ? `${bundle}/deno` : Deno.execPath();
}

/** Names the cache of Deno that a command uses. As in tools/launcher.sh, each program and each set of flags has its own. */
export function cacheNameOf(args: readonly string[]): string {
  if (["agent", "cluster"].includes(args[0])) return "agent";
  return smallProgramOf(args) ?? (["up", "deploy", "run", "down"].includes(args[0]) ? "deploy" : "commands");
}

/** Returns the flags with which tools/launcher.sh runs a command of a bundle. */
function launcherFlags(bundle: string, args: readonly string[]): string[] {
  const flags = flagsIn(bundle) ?? FLAGS, name = cacheNameOf(args);
  // The bundle of 0.6.0 has a script in the place of `commands.js`, and its launcher has other flags for that.
  const isScript = !existsSync(`${bundle}/commands.js`);
  const added: Record<string, string> = {
    agent: "",
    commands: isScript ? "" : ",--no-sparkplug",
    deploy: `${isScript ? "" : ",--no-sparkplug,--no-lazy"},--invocation-count-for-maglev=2000`,
  };
  const small = existsSync(`${bundle}/${name}.js`) ? ",--no-sparkplug,--no-lazy" : "";
  return flags.with(-1, flags.at(-1) + (added[name] ?? small));
}

/** Returns the flags in a directory's `deno-flags`, if it has that file. It lets the bundle of an earlier build run with its own flags. */
function flagsIn(dir: string): string[] | undefined {
  const path = `${dir}/deno-flags`;
  return existsSync(path) ? Deno.readTextFileSync(path).match(/^--.*/gm)! : undefined;
}
