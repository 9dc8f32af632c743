/** Seed of the tests that explore new cases. It is fixed, unless $SEED gives another one, as `make test-long NAME=seeds` does. */
export const SEED = Number(Deno.env.get("SEED") ?? 1_000);
