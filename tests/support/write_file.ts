import { dirname } from "node:path";

/** Writes a text file, and creates the directories above it. */
export function write(path: string, text: string): void {
  Deno.mkdirSync(dirname(path), { recursive: true });
  Deno.writeTextFileSync(path, text);
}
