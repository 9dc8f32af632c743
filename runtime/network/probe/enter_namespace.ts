import { cString, errnoOf } from "../../deno/c_library.ts";
import { RuntimeError } from "../../lib/errors.ts";

const O_CLOEXEC = 0o2000000, CLONE_NEWNET = 0x4000_0000;

/** Functions of the C library that {@linkcode withinNamespace} needs. */
export const NAMESPACE_SYMBOLS = {
  open: { parameters: ["buffer", "i32"], result: "i32" },
  setns: { parameters: ["i32", "i32"], result: "i32" },
  close: { parameters: ["i32"], result: "i32" },
  __errno_location: { parameters: [], result: "pointer" },
} as const;

/** Calls `create` in a network namespace. A socket that it creates before it returns stays in there. Throws `failed`. */
export function withinNamespace<T>(
  library: Deno.DynamicLibrary<typeof NAMESPACE_SYMBOLS>,
  netnsPath: string,
  create: () => T,
): T {
  const { open, setns, close } = library.symbols;
  const must = (result: number) => {
    if (result >= 0) return result;
    throw new RuntimeError("failed", `Cannot enter "${netnsPath}": system error (errno ${errnoOf(library)})`);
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
