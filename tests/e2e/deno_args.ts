import { POLL_INTERVAL_VARIABLE } from "../../runtime/deno/socket_polling.ts";

const ROOT = new URL("../../", import.meta.url).pathname;

/** Flags with which users run it, as in tools/build.sh. */
export const V8_FLAGS = "--v8-flags=--min-semi-space-size=8";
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
    ? ["--config", `${ROOT}deno.json`, `${ROOT}main.ts`]
    : ["--no-config", "--unstable-net", "--unstable-no-legacy-abort", V8_FLAGS, `${bundle}/main.js`];
  return ["run", ...flags, "-A", "--no-check", ...program, ...args];
}
