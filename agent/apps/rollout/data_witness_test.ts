import assert from "node:assert/strict";
import type { AppRollout } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { fake } from "../../../tests/support/fake.ts";
import type { ListedInstance } from "../../cluster/core/reads.ts";
import { DataWitness } from "./data_witness.ts";

const REPLICA = fake<ListedInstance>({
  workload: fake<ListedInstance["workload"]>({ id: "new", status: "running" }),
});

interface Story {
  /** The node's answers in turn: whether the files are unchanged, or an error. */
  answers: (boolean | Error)[];
  attempts?: number;
  hasBegunHere?: boolean;
  isCrashing?: boolean;
  isCurrent?: boolean;
  canStop?: boolean;
  isUpgraded?: boolean;
}

/** Returns the calls of an inquiry into one replica, followed by the verdict. */
async function inquire(
  {
    answers,
    attempts = 1,
    hasBegunHere = true,
    isCrashing,
    isCurrent = true,
    canStop = true,
    isUpgraded = true,
  }: Story,
): Promise<string> {
  const calls: string[] = [];
  const witness = new DataWitness({
    footprintOf() {
      calls.push("ask");
      const answer = answers.shift()!;
      return answer instanceof Error
        ? Promise.reject(answer)
        : Promise.resolve({ areFilesUnchanged: answer });
    },
    control(_instance, verb) {
      calls.push(verb);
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
  const verdict = await witness.findsUntouched("shop", {
    inquiry: { replicas: [REPLICA], toStop: [REPLICA], isUntouched: (_, each) => each.areFilesUnchanged },
    stayStopped: isCrashing ? ["new"] : [],
    isCurrent: () => isCurrent,
  });
  return [...calls, verdict].join(" ");
}

Deno.test("the data is untouched only if it is so after the new replicas have stopped", async () => {
  assert.equal(await inquire({ answers: [true, true] }), "ask suspend ask true");
  assert.equal(await inquire({ answers: [true, false] }), "ask suspend ask resume false");
  assert.equal(await inquire({ answers: [true], isCrashing: true }), "suspend ask true");
  assert.equal(await inquire({ answers: [false], isCrashing: true }), "suspend ask false");
});

Deno.test("a running replica that has changed its data is not interrupted", async () => {
  assert.equal(await inquire({ answers: [false] }), "ask false");
});

Deno.test("every doubt counts as a change of the data", async () => {
  const answers = () => [true, true];
  assert.equal(await inquire({ answers: [new Error("unimplemented")] }), "ask false");
  assert.equal(await inquire({ answers: answers(), canStop: false }), "ask suspend resume false");
  assert.equal(await inquire({ answers: answers(), isCurrent: false }), "ask suspend ask resume false");
  assert.equal(await inquire({ answers: answers(), hasBegunHere: false }), "false");
  for (const attempts of [0, 2]) assert.equal(await inquire({ answers: answers(), attempts }), "false");
});

Deno.test("clean files prove nothing while a member of 0.6.0 keeps revisions from naming databases", async () => {
  assert.equal(await inquire({ answers: [true, true], isUpgraded: false }), "false");
});
