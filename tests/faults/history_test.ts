import assert from "node:assert/strict";
import { checkHistory, type History, type Write } from "./history.ts";

/** Returns the writes of a process that starts with the values `found`. Each value is also the time of its write. */
function run(process: string, found: readonly number[], values: readonly number[]): Write[] {
  return values.map((value, i) => ({
    value,
    sentMs: value - 1,
    receivedMs: value + 1,
    process,
    uptimeMs: value,
    length: found.length + i + 1,
    ...i === 0 && { logs: [[...found, value]] },
  }));
}

function check(runs: readonly Write[][], rest: Partial<History> = {}): string {
  const history = { writes: runs.flat(), announcements: [], restores: [], removals: [], ...rest };
  return checkHistory(history).join("\n");
}

const FIRST = run("a", [], [10, 20, 30]);
/** A restore of a backup of the time 15, and its announcement. */
const [RESTORED, AS_OF_15] = [run("b", [10], [50, 60]), { asOfMs: 15, seenMs: 65 }];

Deno.test("a history with restarts, unconfirmed writes and late answers is valid", () => {
  assert.equal(check([FIRST, run("b", [10, 20, 30, 35], [50]), run("c", [10, 20, 30, 35, 50], [70])]), "");
  const late = FIRST.map((write) => ({ ...write, receivedMs: 100 }));
  assert.equal(check([run("b", [10, 20, 30], [50, 60]), late]), "");
});

Deno.test("a history in which two databases confirm writes at once is reported", () => {
  assert.match(
    check([FIRST, run("b", [10, 20], [25])], { announcements: [{ asOfMs: 22, seenMs: 65 }] }),
    /^two databases confirm writes at once: 20 \(by a .*, then 25 \(by b .*, then 30 \(by a/,
  );
});

Deno.test("a missing write is reported unless a restore before it was announced", () => {
  assert.match(check([FIRST, RESTORED]), /^b lacks 2 confirmed writes, from 20 .* no restore was announced$/);
  assert.match(check([FIRST, run("b", [10, 30], [50])]), /lacks 1 confirmed/);
  assert.match(check([FIRST, run("b", [], [50])]), /lacks 3 confirmed/);
  assert.equal(check([FIRST, RESTORED], { announcements: [AS_OF_15] }), "");
  const tooLate = { asOfMs: 25, seenMs: 65 };
  assert.match(check([FIRST, RESTORED], { announcements: [tooLate] }), /is as of 00:00:00.025$/);
});

Deno.test("an acknowledged restore does not explain a later loss", () => {
  const runs = [FIRST, RESTORED, run("c", [10, 50, 60], [80, 90]), run("d", [10], [110])];
  assert.match(check(runs, { announcements: [AS_OF_15] }), /^d lacks 4 confirmed .* no restore was/);
});

Deno.test("values that were gone return only by a restore that was asked for", () => {
  const runs = [FIRST, RESTORED, run("c", [10, 20], [80])];
  const announcements = [AS_OF_15, { asOfMs: 25, seenMs: 85 }];
  assert.match(check(runs, { announcements }), /^c has 1 values that were gone, first 20$/);
  assert.match(check(runs, { announcements, restores: [{ beganMs: 40, settledMs: 65 }] }), /were gone/);
  assert.equal(check(runs, { announcements, restores: [{ beganMs: 70 }] }), "");
  const unconfirmed = [FIRST, run("b", [10, 20, 30, 35], [50]), run("c", [10, 20, 30, 50], [70])];
  assert.match(check([...unconfirmed, run("d", [10, 20, 30, 35, 50, 70], [90])]), /were gone, first 35$/);
});

Deno.test("a removal explains only an empty volume, whose data returns only by a restore of an earlier backup", () => {
  const removals = [{ beganMs: 35, settledMs: 55 }];
  const empty = run("b", [], [50, 60]);
  assert.equal(check([FIRST, empty], { removals }), "");
  assert.equal(check([FIRST, run("b", [10, 20, 30], [50])], { removals }), "");
  assert.match(check([FIRST, RESTORED], { removals }), /^b lacks 2/);
  assert.match(check([FIRST, empty, run("c", [], [80])], { removals }), /^c lacks 2/);
  const runs = [FIRST, empty, run("c", [10], [80])];
  const restored = (asOfMs: number) => ({
    removals: [{ ...removals[0], confirmedMs: 40 }],
    restores: [{ beganMs: 70 }],
    announcements: [{ asOfMs, seenMs: 85 }],
  });
  assert.equal(check(runs, restored(15)), "");
  assert.match(check(runs, { ...restored(15), restores: [] }), /^c has 1 values that were gone/);
  assert.match(check(runs, restored(45)), /^c has 1 values that were gone/);
  const unread = [FIRST, run("c", [10], [80])];
  assert.equal(check(unread, restored(15)), "");
  assert.match(check(unread, { ...restored(15), restores: [] }), /its volume was removed/);
  assert.match(check(unread, restored(45)), /its volume was removed/);
});

Deno.test("a removal or restore that is reported but has not happened is found", () => {
  const runs = [FIRST, run("b", [10, 20, 30], [50])];
  assert.match(check(runs, { removals: [{ beganMs: 35, confirmedMs: 40 }] }), /its volume was removed/);
  assert.match(check(runs, { restoredAsOfMs: 15 }), /is announced, but 20 .* is still there$/);
  assert.equal(check([FIRST, RESTORED], { announcements: [AS_OF_15], restoredAsOfMs: 15 }), "");
});

Deno.test("volumes that differ or are damaged are reported", () => {
  const [write] = run("b", [10, 20, 30], [50]);
  const all = [10, 20, 30, 50];
  assert.equal(check([FIRST, [{ ...write, logs: [all, all] }]]), "");
  assert.match(check([FIRST, [{ ...write, logs: [all, [10, 50]] }]]), /moments, with 4 and 2 values$/);
  assert.match(check([FIRST, [{ ...write, logs: [[0, ...all]] }]]), /damaged/);
});

Deno.test("a database that never syncs may lose only its last seconds, unless a link was slow", () => {
  const seconds = (from: number, count: number) =>
    Array.from({ length: count }, (_, i) => 1_000 * (from + i));
  const losing = (values: number[], lags: History["restores"] = []) =>
    check([run("a", [], [10, ...values]), run("b", [10], [8_500, 90_000])], { unsynced: { lags } });
  assert.equal(losing(seconds(1, 11)), "");
  assert.equal(losing([...seconds(1, 5), ...seconds(30, 5)]), "", "the time of a freeze does not count");
  assert.match(losing(seconds(1, 22)), /b lacks 22 confirmed writes.*they span 21000 ms/);
  assert.equal(losing(seconds(1, 22), [{ beganMs: 500 }]), "");
  assert.match(losing(seconds(1, 22), [{ beganMs: 0, settledMs: 500 }]), /they span/);
});
