import assert from "node:assert/strict";
import { LostPlaces, type LostPlacesParts } from "./lost_places.ts";

Deno.test("each revoked or lost node with backups is reported once", () => {
  const places = new Set(["revoked", "lost", "live"]), denied = new Set<string>();
  const lostPlaces = new LostPlaces({
    nodeId: "n1",
    core: { nodes: () => [{ id: "live", life: "live" }] },
    enrolled: { isDenied: (id: string) => denied.has(id) },
    backupRecords: {
      places: () =>
        ["own", "other"].flatMap((volume) => Array.from(places, (nodeId) => ({ volume, nodeId }))),
    },
    volumeRecords: { get: (name: string) => ({ name, holder: name === "own" ? "n1" : "n2" }) },
  } as unknown as LostPlacesParts);
  assert.deepEqual(lostPlaces.take(), []);
  denied.add("revoked");
  assert.deepEqual([lostPlaces.take(), lostPlaces.take()], [["own"], []]);
  places.delete("revoked");
  places.delete("live");
  assert.deepEqual(lostPlaces.take(), []);
  places.delete("lost");
  assert.deepEqual([lostPlaces.take(), lostPlaces.take()], [["own"], []]);
});
