import type { Log } from "../../../runtime/lib/log.ts";
import { scheduler } from "./os/scheduler.ts";

/** Messages that repeat the commands, or tell only what a simulated machine lacks. */
const NOISE = /^audit |Requires ffi access|restic is not installed|its copies are in memory/;

/** Prints a line of the timeline: the virtual time as minutes and seconds, who has acted, and what happened. */
export function record(actor: string, text: string): void {
  const { nowMs } = scheduler, minutes = String(Math.floor(nowMs / 60_000)).padStart(3);
  const head = `${minutes}:${(Math.floor(nowMs % 60_000) / 1_000).toFixed(3).padStart(6, "0")}  ${
    actor.padEnd(8)
  }  `;
  console.log(head + text.trimEnd().replaceAll("\n", `\n${" ".repeat(head.length)}`));
}

/** Formats a duration for the timeline. */
export function seconds(ms: number): string {
  return `${(ms / 1_000).toFixed(1)} s`;
}

/** Returns a log that writes to the timeline, with the level `debug` only if `isVerbose`. */
export function timelineLog(actor: string, { isVerbose }: { isVerbose: boolean }): Log {
  const write = (prefix: string) => (message: string, fields: Record<string, unknown> = {}) => {
    const values = Object.entries(fields).filter(([, value]) => value !== undefined).map(([name, value]) =>
      `${name}=${typeof value === "object" ? Deno.inspect(value, { breakLength: Infinity }) : value}`
    );
    const line = [prefix + message, ...values].join("  ");
    if (isVerbose || !NOISE.test(line)) record(actor, line);
  };
  return {
    debug: isVerbose ? write("debug: ") : () => {},
    info: write(""),
    warn: write("warning: "),
    error: write("error: "),
  };
}
