import { cString, lastErrno, libc } from "../../deno/c_library.ts";
import { RuntimeError } from "../../lib/errors.ts";

const O_CLOEXEC = 0o2000000, CLONE_NEWNET = 0x4000_0000;

/** Calls `create` in a network namespace. A socket that it creates before it returns stays in there. Throws `failed`. */
export function withinNamespace<T>(netnsPath: string, create: () => T): T {
  const { open, setns, close } = libc;
  const must = (result: number) => {
    if (result >= 0) return result;
    throw new RuntimeError("failed", `Cannot enter "${netnsPath}": system error (errno ${lastErrno()})`);
  };
  using stack = new DisposableStack();
  const [own, other] = ["/proc/thread-self/ns/net", netnsPath].map((path) =>
    stack.adopt(must(open(cString(path), O_CLOEXEC)), close)
  );
  // The first call shows that this thread may return to its namespace.
  for (const fd of [own, other]) must(setns(fd, CLONE_NEWNET));
  try {
    return create();
  } finally {
    // The agent must not continue in another network.
    if (setns(own, CLONE_NEWNET) !== 0) Deno.kill(Deno.pid, "SIGKILL");
  }
}
