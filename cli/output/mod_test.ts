import assert from "node:assert/strict";
import type { PullProgress } from "../../proto/gen/hypercore/v1/image_pb.ts";
import { formatAge, formatBytes, formatTable } from "./mod.ts";
import { MAX_LAYERS_SHOWN, progressLines } from "./progress.ts";

Deno.test("tables are padded, with escaped cells and dashes for empty ones", () => {
  const rows = [["x\x1b[1A", ""], ["y", "z"]];
  assert.equal(formatTable(["A", "BB"], rows), "A      BB\nx?[1A  -\ny      z\n");
  const fit = (width: number) => formatTable(["A", "BB"], rows, { width, optional: ["BB"] }).split("\n")[0];
  assert.deepEqual([fit(9), fit(8)], ["A      BB", "A"]);
  assert.deepEqual([0, 61_000, 7_200_000, 200_000_000].map(formatAge), ["0s", "1m", "2h", "2d"]);
  assert.deepEqual([0, 1023, 1024, 1_500_000].map(formatBytes), ["0 B", "1023 B", "1.0 KiB", "1.4 MiB"]);
});

Deno.test("progress shows a bounded number of layers", () => {
  const layer = { digest: "sha256:00", status: "done" } as PullProgress;
  const lines = progressLines(Array(MAX_LAYERS_SHOWN + 2).fill(layer), "");
  assert.equal(lines.length, MAX_LAYERS_SHOWN + 1);
  assert.match(lines.at(-1)!, /and 2 more layers/);
});
