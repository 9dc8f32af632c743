import { startNode } from "../limits/node.ts";
import { excessOf, prepareRejection } from "../limits/rejection.ts";
import { TABLE } from "../limits/table.ts";

Deno.test("input at ten times a limit is rejected with that limit, also in a dry run", async () => {
  await using node = await startNode();
  // tests/long/api/limits_test.ts has the costly inputs, and the limits on what accumulates.
  for (const limit of Object.values(TABLE).flat().filter(({ inputs, isCostly }) => inputs && !isCostly)) {
    for (const input of await excessOf(limit, node)) {
      const assertRejected = await prepareRejection(input, { limit, node });
      await assertRejected();
    }
  }
});
