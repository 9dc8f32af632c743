/** Returns the disk space that a folder or file of this machine takes, bytes; zero if it is missing. */
export async function diskUsage(path: string): Promise<number> {
  // Files that disappear meanwhile make du fail, but it still prints the sum.
  const du = new Deno.Command("du", { args: ["--summarize", "--block-size=1", "--", path], stderr: "null" });
  return parseInt(new TextDecoder().decode((await du.output()).stdout)) || 0;
}
