/** Returns the number in an environment variable, or else `fallback`. Throws unless it is positive. */
export function setting(variable: string, fallback: number): number {
  const value = Number(Deno.env.get(variable) ?? fallback);
  if (!(value > 0)) throw new Error(`Cannot use "${variable}": it must be a positive number`);
  return value;
}
