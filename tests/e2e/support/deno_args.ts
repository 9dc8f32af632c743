import { existsSync } from "node:fs";
import { smallProgramOf } from "../../../cli/small_programs.ts";
import { POLL_INTERVAL_VARIABLE } from "../../../runtime/deno/socket_polling.ts";

const ROOT = new URL("../../../", import.meta.url).pathname;

/** Flags with which users run it. */
const FLAGS = flagsIn(`${ROOT}tools`)!;
export const V8_FLAGS = FLAGS.find((flag) => flag.startsWith("--v8-flags"))!;
/** Environment with which users run the agent, as in tools/launcher.sh. */
export const LAUNCHER_ENV = { [POLL_INTERVAL_VARIABLE]: "1" };

/** Environment variable in which the gate names a directory for the caches of {@linkcode cacheEnv}. */
export const CODE_CACHES = "HYPERCORE_CODE_CACHES";
/**
 * Flags of V8 for the agents of the gate, which start often and live briefly. They trade memory for CPU time: the cache has all
 * functions compiled, and garbage is collected rarely. Long tests and benchmarks run the agent with the users' flags.
 */
const GATE_V8_FLAGS = [
  V8_FLAGS,
  "--no-lazy,--no-flush-bytecode",
  "--initial-old-space-size=192,--min-semi-space-size=32,--max-semi-space-size=32",
  "--single-threaded-gc,--no-memory-reducer",
].join();
export const GATE_AGENT_FLAGS = FLAGS.with(-1, GATE_V8_FLAGS);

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
  if (executable !== undefined && flags.length === 0 && bundle === undefined) return [executable, [...args]];
  // Only the agent has these flags without additions.
  const tuned = (arg: string) => arg === V8_FLAGS && isOfGate(bundle) ? GATE_V8_FLAGS : arg;
  return [denoOf(bundle), denoArgs(args, flags, bundle).map(tuned)];
}

/**
 * Returns the environment in which a command of the gate finds its compiled code. In a common cache, programs with different flags
 * of V8 would replace each other's code.
 */
export function cacheEnv(args: readonly string[], otherBundle?: string): Record<string, string> {
  return isOfGate(otherBundle) ? { DENO_DIR: `${Deno.env.get(CODE_CACHES)}/${cacheNameOf(args)}` } : {};
}

/** Reports whether a command runs from the bundle that the gate has built. */
export function isOfGate(otherBundle?: string): boolean {
  return Deno.env.has(CODE_CACHES) && otherBundle === undefined && !Deno.env.has("HYPERCORE_PROGRAM");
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
