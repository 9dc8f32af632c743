import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { BackupDamageSchema } from "../../../../proto/gen/hypercore/v1/backup_pb.ts";
import { fake } from "../../../../tests/support/fake.ts";
import { damagedBackups, LOSS_REPORTED_MS } from "./backup_damage.ts";
import type { Snapshot } from "./snapshot.ts";

function reportOf(
  damage: MessageInitShape<typeof BackupDamageSchema>,
  nowMs: number,
  intact: string[] = [],
): string {
  const places = [
    { nodeId: "n2", damage: create(BackupDamageSchema, damage) },
    ...intact.map((nodeId) => ({ nodeId })),
  ];
  const volumes = [{ register: { name: "pg" }, places }];
  const findings = damagedBackups(fake<Snapshot>({ nowMs, nodes: new Map(), workloads: [], volumes }));
  return findings.map(({ text, remedy }) => `${text}: ${remedy}`).join();
}

Deno.test("lost backups are reported for a week, and while no newer one is intact", () => {
  assert.match(
    reportOf({ lost: 2 }, LOSS_REPORTED_MS - 1),
    /^2 of its backups on n2 .* the newest is intact/,
  );
  assert.equal(reportOf({ lost: 2 }, LOSS_REPORTED_MS), "");
  assert.match(
    reportOf({ lost: 2, isNewestLost: true }, LOSS_REPORTED_MS),
    /run "hypercore volume backup pg"/,
  );
  assert.match(reportOf({ problem: "no room" }, LOSS_REPORTED_MS), /cannot be repaired: no room/);
});

Deno.test("no remedy deletes the backups that another node has intact", () => {
  assert.match(reportOf({ problem: "no room" }, 0), /volume remove --backups pg/);
  assert.match(reportOf({ problem: "no room" }, 0, ["n3"]), /next repair; it also has backups on n3$/);
});
