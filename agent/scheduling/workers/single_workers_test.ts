import assert from "node:assert/strict";
import { fake } from "../../../tests/support/fake.ts";
import { SingleWorkers, type SingleWorkersOptions } from "./single_workers.ts";

Deno.test("a member whose agent is stopped is a voter, and one that has only enrolled is not", () => {
  const workers = new SingleWorkers(fake<SingleWorkersOptions>({
    core: { electorate: () => ["live"] },
    requestRecords: { memberIds: () => ["live", "stopped", "enrolled"] },
    records: { table: { hasWriter: (id: string) => id !== "enrolled" } },
  }));
  assert.deepEqual([...workers.voterIds()], ["live", "stopped"]);
});
