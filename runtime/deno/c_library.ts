import { reasonOf, RuntimeError } from "../lib/errors.ts";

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

/** Returns the error number (errno) of this thread's last failed call. The library needs the symbol `__errno_location`. */
export function errnoOf(library: { symbols: { __errno_location(): Deno.PointerValue } }): number {
  const location = library.symbols.__errno_location();
  return location === null ? 0 : new Deno.UnsafePointerView(location).getInt32();
}

/** Encodes a path as a C string. Throws RuntimeError `invalid` if it contains NUL, at which C would cut it off. */
export function cString(text: string): Uint8Array<ArrayBuffer> {
  if (text.includes("\0")) {
    throw new RuntimeError("invalid", `Cannot use path "${text}": it has a NUL character`);
  }
  return new TextEncoder().encode(`${text}\0`);
}
