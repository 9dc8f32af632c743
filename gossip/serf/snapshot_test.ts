import assert from "node:assert/strict";
import type { MemberInfo } from "./member.ts";
import { replaySnapshot, SnapshotLog } from "./snapshot.ts";

function member(name: string, host = "10.0.0.1", port = 7946): MemberInfo {
  return { name, host, port, tags: new Map(), status: "alive", incarnation: 1, versions: [] };
}

Deno.test("a snapshot written by Serf is read, even with a truncated last line", () => {
  const { alive, clocks } = replaySnapshot(`# made by hand
alive: foo 127.0.0.1:5000
alive: bar baz 127.0.0.1:6000
alive: six [fd00::1]:7946
not-alive: foo
coordinate: {"Vec":[0],"Error":1.5}
clock: 3
event-clock: 40
query-clock: 500
alive: to`);
  assert.deepEqual([...alive], [["bar baz", "127.0.0.1:6000"], ["six", "[fd00::1]:7946"]]);
  assert.deepEqual(clocks, { member: 3, event: 40, query: 500 });
});

Deno.test("a leave clears a snapshot unless rejoinAfterLeave is set", () => {
  const text = "alive: a 10.0.0.1:1\nclock: 9\nleave\n";
  assert.deepEqual(replaySnapshot(text), { alive: new Map(), clocks: { member: 0, event: 0, query: 0 } });
  assert.deepEqual([...replaySnapshot(text, { rejoinAfterLeave: true }).alive.keys()], ["a"]);
});

Deno.test("a snapshot that is compacted after a leave keeps the members for a rejoin", () => {
  const log = new SnapshotLog(replaySnapshot(""), 0);
  log.event({ kind: "member-join", members: [member("a")] });
  log.leave();
  const text = log.compact();
  assert.deepEqual([...replaySnapshot(text, { rejoinAfterLeave: true }).alive.keys()], ["a"]);
  assert.equal(replaySnapshot(text).alive.size, 0);
});

Deno.test("a snapshot records the new address of a member, and no other update", () => {
  const log = new SnapshotLog(replaySnapshot(""), 0);
  log.event({ kind: "member-join", members: [member("a")] });
  assert.equal(log.event({ kind: "member-update", members: [member("a"), member("failed")] }), "");
  assert.equal(
    log.event({ kind: "member-update", members: [member("a", "10.0.0.2")] }),
    "alive: a 10.0.0.2:7946\n",
  );
});

Deno.test("snapshot lines round-trip, and unchanged clocks are not repeated", () => {
  const log = new SnapshotLog(replaySnapshot(""), 0);
  let text = log.event({ kind: "member-join", members: [member("a"), member("b c", "fd00::2")] });
  text += log.event({ kind: "member-failed", members: [member("a")] });
  text += log.clocks({ member: 5, event: 1, query: 1 });
  assert.equal(log.clocks({ member: 5, event: 1, query: 1 }), "");
  assert.equal(text, "alive: a 10.0.0.1:7946\nalive: b c [fd00::2]:7946\nnot-alive: a\nclock: 4\n");
  const replay = replaySnapshot(text);
  assert.deepEqual([[...replay.alive], replay.clocks.member], [[["b c", "[fd00::2]:7946"]], 4]);
});

Deno.test("a snapshot above its size limit is compacted", () => {
  const log = new SnapshotLog(replaySnapshot("event-clock: 7\n"), 15);
  log.event({ kind: "member-join", members: [member("stays")] });
  let bytes = 0;
  while (!log.wantsCompaction) {
    bytes += log.event({ kind: "member-join", members: [member("flaps")] }).length;
    bytes += log.event({ kind: "member-failed", members: [member("flaps")] }).length;
  }
  assert.ok(bytes >= 128 * 1024 - 64 && bytes <= 129 * 1024);
  const text = log.compact();
  assert.equal(text, "alive: stays 10.0.0.1:7946\nclock: 0\nevent-clock: 7\nquery-clock: 0\n");
  assert.equal(log.wantsCompaction, false);
});

Deno.test("the compaction size grows with the number of members", () => {
  const log = new SnapshotLog(replaySnapshot(""), 0);
  const members = Array.from(
    { length: 4_000 },
    (_, i) => member(`node-with-a-long-name-${i}`.padEnd(50, "x")),
  );
  log.event({ kind: "member-join", members });
  assert.equal(log.wantsCompaction, false, "4,000 living members allow for 1,000 KiB");
});
