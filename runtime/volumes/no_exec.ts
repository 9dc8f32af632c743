import { openCLibrary } from "../deno/c_library.ts";

const SYMBOLS = { statvfs: { parameters: ["buffer", "buffer"], result: "i32", nonblocking: true } } as const;

/** Size of `struct statvfs` on 64-bit Linux, and the index of its field `f_flag`, in words of 8 bytes; see statvfs(3). */
const [STATVFS_WORDS, F_FLAG] = [14, 9];
const ST_NOEXEC = 8n;

/**
 * Reports whether a path is on a mount with the option `noexec`; false if it cannot be examined. A bind mount of such a path must
 * repeat the option: the kernel does not let a user namespace clear it, and runc 1.1.5 then fails.
 */
export async function isNoExec(path: string): Promise<boolean> {
  const library = openCLibrary(SYMBOLS);
  try {
    const result = new BigUint64Array(STATVFS_WORDS);
    const status = await library.symbols.statvfs(new TextEncoder().encode(`${path}\0`), result);
    return status === 0 && (result[F_FLAG] & ST_NOEXEC) !== 0n;
  } finally {
    library.close();
  }
}
