/** Reports in constant time whether two texts are equal, even if their lengths differ. */
export function isSameSecret(given: string, wanted: string): boolean {
  const [a, b] = [given, wanted].map((text) => new TextEncoder().encode(text));
  const isSameLength = a.length === b.length;
  // A static import would slow the start of the proxy's workers.
  const { timingSafeEqual } = globalThis.process.getBuiltinModule("node:crypto");
  return timingSafeEqual(isSameLength ? a : b, b) && isSameLength;
}
