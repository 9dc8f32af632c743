/**
 * Measures `usage`, `usage --export` and `proof verify` for 100 and 1,000 applications over 90 days. Returns
 * Markdown. The measurement needs a process of its own, in which it can collect garbage.
 */
export async function usageBench(): Promise<string> {
  const { success, stdout } = await new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", "--v8-flags=--expose-gc", import.meta.resolve("./inside.ts")],
    stderr: "inherit",
  }).output();
  if (!success) throw new Error("Cannot measure usage: the measuring process has failed");
  return new TextDecoder().decode(stdout).trimEnd();
}
