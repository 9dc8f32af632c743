import { cString, libc } from "../deno/c_library.ts";
import type { DirectPipes } from "../engine.ts";
import { isProcessOf } from "../kernel/processes.ts";
import { FifoReader, FifoWriter } from "./fifo.ts";

const O_PATH = 0o10000000, O_CLOEXEC = 0o2000000;

/**
 * Opens two pipes that a container's process has open, by their descriptors in that process. containerd's shim copies
 * the standard streams in pieces of 4 KiB, which takes longer than all the rest of a transfer.
 *
 * The process is not trusted, and can replace its descriptors at any time. So each is first pinned without opening
 * its file, and is opened only if it is an unnamed pipe. Throws otherwise.
 */
export async function openDirectPipes(
  { id, pid }: { id: string; pid: number },
  fds: { input: number; output: number },
): Promise<DirectPipes> {
  using pinned = new DisposableStack();
  const [input, output] = [fds.input, fds.output].map((fd) => {
    const own = pinned.adopt(libc.open(cString(`/proc/${pid}/fd/${fd}`), O_PATH | O_CLOEXEC), libc.close);
    const path = `/proc/self/fd/${own}`;
    if (!Deno.readLinkSync(path).startsWith("pipe:")) throw new Error(`descriptor ${fd} is not a pipe`);
    return path;
  });
  if (!await isProcessOf(id, pid)) throw new Error("the process has exited");
  using undo = new DisposableStack();
  const writer = undo.use(new FifoWriter(input, { reader: "present" }));
  const reader = undo.use(new FifoReader(output, { collects: false }));
  const owned = undo.move();
  async function* chunks(): AsyncGenerator<{ stream: "stdout"; data: Uint8Array }> {
    for await (const data of reader.chunks()) yield { stream: "stdout", data };
  }
  return { output: chunks(), write: (data) => writer.write(data), [Symbol.dispose]: () => owned.dispose() };
}
