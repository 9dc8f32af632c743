/** runc and crun of a later Debian suite. */
export interface RuntimeVersion {
  suite: string;
  /** Directory with both programs. */
  binDir: string;
}

/** Returns the versions that `tools/runtime-versions.sh` downloads, oldest first. Throws if one cannot be had. */
export async function runtimeVersions(): Promise<RuntimeVersion[]> {
  const script = new URL("../../tools/runtime-versions.sh", import.meta.url).pathname;
  const { success, stdout, stderr } = await new Deno.Command(script).output();
  const text = (bytes: Uint8Array) => new TextDecoder().decode(bytes).trim();
  if (!success) throw new Error(`Cannot download later versions of runc and crun: ${text(stderr)}`);
  return text(stdout).split("\n").map((line) => {
    const [suite, ...path] = line.split(" ");
    return { suite, binDir: path.join(" ") };
  });
}
