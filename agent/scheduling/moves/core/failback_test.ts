import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type HomeGroup, HomeGroupSchema } from "../../../../proto/gen/hypercore/v1/home_pb.ts";
import {
  afterFailedMove,
  awaitedBy,
  DAY_MS,
  type GroupObservation,
  observed,
  recentShutdowns,
  RETRY_MS,
  SHUTDOWN_WINDOW_MS,
  shutsDownTooOften,
  waitMs,
} from "./failback.ts";

const FIRST_MS = 300_000;
const AWAY: GroupObservation = {
  isHome: false,
  isMovedAway: false,
  isIdle: false,
  isCordoned: false,
  isPlanned: false,
  isWell: true,
  isInSync: true,
};
const HOME = { ...AWAY, isHome: true };

function after(...views: GroupObservation[]): HomeGroup {
  return views.reduce((group, seen, at) => observed(group, seen, at + 1), create(HomeGroupSchema));
}

Deno.test("each further failure doubles the wait for a failback, up to a day", () => {
  const waitAfter = (failures: number) =>
    waitMs(after(...Array(failures).fill([HOME, AWAY, AWAY]).flat()), FIRST_MS);
  assert.deepEqual([1, 2, 3, 20].map(waitAfter), [FIRST_MS, 2 * FIRST_MS, 4 * FIRST_MS, DAY_MS]);
  assert.equal(waitMs(afterFailedMove(after(HOME, AWAY), "no room"), FIRST_MS), 2 * FIRST_MS);
});

Deno.test("a day at home forgets the failures, and a day away does not", () => {
  assert.equal(observed(after(HOME, AWAY, HOME), HOME, DAY_MS).failures, 1);
  assert.equal(observed(after(HOME, AWAY, HOME), HOME, 2 * DAY_MS).failures, 0);
  assert.equal(observed(after(HOME, AWAY), HOME, 2 * DAY_MS).failures, 1);
});

Deno.test("a drain or a move is no failure of the home", () => {
  const group = after(HOME, { ...AWAY, isCordoned: true }, AWAY, HOME, { ...AWAY, isMovedAway: true });
  assert.deepEqual([group.failures, waitMs(group, FIRST_MS)], [0, FIRST_MS]);
});

Deno.test("a planned shutdown is no failure, unless it is the fourth in an hour", () => {
  assert.equal(after(HOME, { ...AWAY, isPlanned: true }).failures, 0);
  const isFlapping = (...timesMs: number[]) => shutsDownTooOften(timesMs.reduce(recentShutdowns, []));
  assert(!isFlapping(1, 2, 3));
  assert(isFlapping(1, 2, 3, 4));
  assert(!isFlapping(1, 2, 3, SHUTDOWN_WINDOW_MS + 1));
});

Deno.test("the wait begins only at a home that is wanted, well and in sync", () => {
  const group = after(HOME, AWAY);
  assert.equal(awaitedBy(group, AWAY), undefined);
  for (
    const blocker of [
      { isMovedAway: true },
      { isCordoned: true },
      { isWell: false },
      { isInSync: false },
      { isIdle: true },
    ]
  ) {
    assert(awaitedBy(group, { ...AWAY, ...blocker }), Object.keys(blocker)[0]);
  }
});

Deno.test("a new home fetches its data at once, and soon again after a failure", () => {
  const group = after(AWAY), failed = afterFailedMove(group, "no room");
  assert.equal(awaitedBy(group, { ...AWAY, isInSync: false }), undefined);
  assert.deepEqual([waitMs(group, FIRST_MS), waitMs(failed, FIRST_MS)], [0, RETRY_MS]);
  assert.equal(observed(failed, HOME, 2).failures, 0);
});
