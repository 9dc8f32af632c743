import { createInterface } from "node:readline";
import { Readable } from "node:stream";

/** Calls `take` with each line that a child prints, as it arrives. The child's `stdout` must be piped. */
export function onEachLine(child: Deno.ChildProcess, take: (line: string) => void): void {
  createInterface({ input: Readable.from(child.stdout) }).on("line", take);
}
