import { RuntimeError } from "../lib/errors.ts";
import { reasonOf } from "../lib/reason.ts";

/** File names of glibc and musl. */
const C_LIBRARIES = ["libc.so.6", "libc.so"];

/**
 * Opens the C library to call functions for which Deno has no API. The caller must close it. Throws RuntimeError `precondition` if
 * the library is missing or Deno does not permit FFI.
 */
export function openCLibrary<const S extends Deno.ForeignLibraryInterface>(
  symbols: S,
): Deno.DynamicLibrary<S> {
  let failure: unknown;
  for (const name of C_LIBRARIES) {
    try {
      return Deno.dlopen(name, symbols);
    } catch (error) {
      failure ??= error;
    }
  }
  throw new RuntimeError("precondition", `Cannot open the C library: ${reasonOf(failure)}`, {
    cause: failure,
  });
}
