import { EngineBench } from "../../runtime/container/testing.ts";

let shared: EngineBench | undefined;
/** Whether the current test has asked for it. */
let isUsed = false;

/**
 * Returns a bench with the default options and without leftovers. The tests of a process share it until one leaves something behind. A
 * test needs a bench of its own for changes that `leftovers` does not report, such as a replaced method of the client.
 */
export async function sharedBench(): Promise<EngineBench> {
  isUsed = true;
  return shared ??= await EngineBench.start();
}

Deno.test.afterEach(async () => {
  if (shared === undefined || !isUsed) return;
  isUsed = false;
  shared.observe = undefined;
  const isClean = await shared.leftovers().then(({ length }) => length === 0, () => false);
  if (!isClean) await discard();
});
Deno.test.afterAll(discard);

async function discard(): Promise<void> {
  await using _bench = shared;
  shared = undefined;
}
