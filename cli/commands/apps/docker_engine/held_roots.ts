import type { DockerContainer } from "./engine.ts";

/** Perl script that opens the directories in its arguments, closes its output, and exits at the end of its input. */
const HOLD =
  "for $path (@ARGV) { push @held, $directory if opendir $directory, $path; undef $directory } close STDOUT; <STDIN>";

/**
 * Shortens the downtime of a migration by holding the root file systems of Docker's running containers open
 * until disposal. Disposal waits until they are released.
 *
 * When the last user of an overlayfs is gone, the kernel syncs the whole underlying file system. `docker
 * stop` would wait for that, and so for the writes of all other programs, while the site is down. An open
 * directory postpones the sync. The directory belongs to the container's own mount, so Docker can still
 * unmount. Containers that this user cannot open are skipped, and merely stop more slowly.
 */
export async function holdRoots(
  containers: readonly Pick<DockerContainer, "State">[],
): Promise<AsyncDisposable> {
  const roots = containers.flatMap(({ State }) =>
    State.Running && State.Pid ? `/proc/${State.Pid}/root` : []
  );
  const stack = new AsyncDisposableStack();
  if (roots.length === 0) return stack;
  let child: Deno.ChildProcess;
  try {
    // Keep the containers' root directories open in a child process, not in this one. Closing them later
    // blocks until the file system has been synced, which would stall this command.
    const args = ["-e", HOLD, "--", ...roots];
    child = new Deno.Command("perl", { args, stdin: "piped", stdout: "piped", stderr: "null" }).spawn();
  } catch {
    return stack; // Perl may be missing on a machine that is not a node. Continue without the helper process, which only makes Docker's containers stop faster.
  }
  stack.defer(async () => {
    await child.stdin.close();
    await child.status;
  });
  await new Response(child.stdout).text();
  return stack;
}
