/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { ClusterEventSchema } from "../../../../proto/gen/hypercore/v1/cluster_event_pb.ts";
import { type Incident, IncidentSchema } from "../../../../proto/gen/hypercore/v1/history_pb.ts";
import { episodesOf, mergeEvents, periodOf } from "./past.ts";

Deno.test("the timeline continues the stored events with the streamed ones", () => {
  const at = (...times: number[]) => times.map((ms) => create(ClusterEventSchema, { atMs: BigInt(ms) }));
  const merged = (stored: number[], streamed: number[]) =>
    mergeEvents(at(...stored), at(...streamed)).map(({ atMs }) => Number(atMs));
  assert.deepEqual(merged([1, 2, 4], [6, 5, 2]), [6, 5, 4, 2, 1]);
  assert.deepEqual(merged([], [6, 5]), [6, 5]);
});

Deno.test("one failure of a node is one episode, which lasts until its last incident ends", () => {
  const incident = (kind: Incident["kind"], node: string, [startedAtMs, endedAtMs]: bigint[]) =>
    create(IncidentSchema, { kind, node, startedAtMs, endedAtMs });
  const episodes = episodesOf([
    incident("node-down", "n1", [900_000n, 0n]),
    incident("node-down", "n1", [900_000n, 910_000n]),
    incident("node-down", "n2", [900_000n, 910_000n]),
    incident("crash", "n1", [5_000n, 6_000n]),
    incident("crash", "n1", [5_000n, 6_000n]),
    incident("node-down", "n1", [1_000n, 9_000n]),
    incident("node-down", "n1", [1_000n, 20_000n]),
  ]);
  assert.deepEqual(episodes.map(({ title, endedAtMs, incidents }) => [title, endedAtMs, incidents.length]), [
    ["n1 failed", undefined, 2],
    ["n2 failed", 910_000, 1],
    ["Crash", 6_000, 1],
    ["Crash", 6_000, 1],
    ["n1 failed", 20_000, 2],
  ]);
});

Deno.test("the period of an episode names its days, so that last night is not taken for today", () => {
  const at = (day: number, hour: number) => new Date(2030, 0, day, hour).getTime();
  const period = (startedAtMs: number, endedAtMs?: number) =>
    periodOf({ title: "", incidents: [], startedAtMs, endedAtMs }, at(10, 8));
  assert.equal(period(at(9, 22), at(9, 23)), "Yesterday 22:00:00 to 23:00:00");
  assert.equal(period(at(9, 23), at(10, 1)), "Yesterday 23:00:00 to today 01:00:00");
  assert.equal(period(at(10, 6)), "Today 06:00:00, going on for 2 h");
  assert.equal(period(at(7, 6), at(7, 6)), "Mon 7 Jan 06:00:00");
});
