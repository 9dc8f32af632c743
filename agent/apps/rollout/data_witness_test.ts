import assert from "node:assert/strict";
import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { DataWitness } from "./data_witness.ts";

const REPLICA = fake<ListedInstance>({ workload: fake<ListedInstance["workload"]>({ id: "new" }) });

interface Story {
  round: 1 | 2;
  /** The node's answer: whether the files are unchanged, or an error. */
  answer?: boolean | Error;
  attempts?: number;
  hasBegunHere?: boolean;
  canStop?: boolean;
  isUpgraded?: boolean;
}

/** Returns the calls of one round of an inquiry into a replica, followed by the verdict. */
async function inquire(
  { round, answer = true, attempts = 1, hasBegunHere = true, canStop = true, isUpgraded = true }: Story,
): Promise<string> {
  const calls: string[] = [];
  const witness = new DataWitness({
    footprintOf() {
      calls.push("ask");
      return answer instanceof Error
        ? Promise.reject(answer)
        : Promise.resolve({ areFilesUnchanged: answer });
    },
    suspend() {
      calls.push("suspend");
      return canStop ? Promise.resolve() : Promise.reject(new Error("the node is unreachable"));
    },
    knowsDatabases: () => isUpgraded,
    log: silentLog,
  });
  const rollout = fake<AppRollout>({ revision: "2-b", serving: "1-a" });
  witness.noteWrite("shop", {
    rollout,
    before: hasBegunHere ? fake<AppRollout>({ revision: "1-a" }) : rollout,
  });
  for (let count = 0; count < attempts; count++) witness.noteAttempt("shop", "new");
  const verdict = await witness.confirms("shop", {
    toStop: round === 1 ? [] : [REPLICA],
    toAsk: [REPLICA],
    isUntouched: (_, each) => each.areFilesUnchanged,
    rollout: fake<AppRollout>({ inquiredIds: round === 1 ? ["new"] : [] }),
  });
  return [...calls, verdict].join(" ");
}

Deno.test("the data is untouched only if it is so after the new replicas have stopped", async () => {
  assert.equal(await inquire({ round: 1 }), "ask true");
  assert.equal(await inquire({ round: 2 }), "suspend ask true");
  assert.equal(await inquire({ round: 2, answer: false }), "suspend ask false");
});

Deno.test("any controller can perform the second round", async () => {
  assert.equal(await inquire({ round: 2, hasBegunHere: false }), "suspend ask true");
});

Deno.test("every doubt counts as a change of the data", async () => {
  assert.equal(await inquire({ round: 1, answer: new Error("unimplemented") }), "ask false");
  assert.equal(await inquire({ round: 2, canStop: false }), "suspend false");
  assert.equal(await inquire({ round: 1, hasBegunHere: false }), "false");
  for (const attempts of [0, 2]) assert.equal(await inquire({ round: 1, attempts }), "false");
});

Deno.test("clean files prove nothing while a member of 0.6.0 keeps revisions from naming databases", async () => {
  assert.equal(await inquire({ round: 1, isUpgraded: false }), "false");
});
