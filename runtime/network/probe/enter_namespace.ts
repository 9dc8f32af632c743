import { cString, lastErrno, libc } from "../../deno/c_library.ts";
import { cannot } from "../../lib/errors.ts";

const O_CLOEXEC = 0o2000000, CLONE_NEWNET = 0x4000_0000;

/**
 * Calls `create` in another network namespace. A socket that `create` opens synchronously stays in that
 * namespace. Throws `failed`.
 */
export function withinNamespace<T>(netnsPath: string, create: () => T): T {
  const { open, setns, close } = libc;
  const must = (result: number) => {
    if (result >= 0) return result;
    throw cannot(`enter "${netnsPath}"`, "failed", `system error (errno ${lastErrno()})`);
  };
  using stack = new DisposableStack();
  const [own, other] = ["/proc/thread-self/ns/net", netnsPath].map((path) =>
    stack.adopt(must(open(cString(path), O_CLOEXEC)), close)
  );
  // Switch to the other network namespace. First do a `setns` to the current namespace, to prove that this
  // thread will be permitted to switch back.
  for (const fd of [own, other]) must(setns(fd, CLONE_NEWNET));
  try {
    return create();
  } finally {
    // If this thread cannot switch back to its own network namespace, kill the agent, which must not keep
    // running in another one.
    if (setns(own, CLONE_NEWNET) !== 0) Deno.kill(Deno.pid, "SIGKILL");
  }
}
