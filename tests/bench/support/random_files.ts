const FILES_PER_DIRECTORY = 1_000;

/** Fills a directory with `count` files of random bytes, rounded up to whole subdirectories of 1,000 files. */
export async function writeRandomFiles(
  dir: string,
  { count, fileBytes }: { count: number; fileBytes: number },
): Promise<void> {
  const script = `for each in $(seq ${Math.ceil(count / FILES_PER_DIRECTORY)}); do
      mkdir -p "$0/$each"
      head --bytes=${FILES_PER_DIRECTORY * fileBytes} /dev/urandom | split --bytes=${fileBytes} - "$0/$each/"
    done
    sync --file-system "$0"`;
  const { success } = await new Deno.Command("sh", { args: ["-ec", script, dir] }).spawn().status;
  if (!success) throw new Error(`Cannot write files to "${dir}"`);
}
