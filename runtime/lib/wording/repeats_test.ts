import assert from "node:assert/strict";
import { volumeText, withoutVolumes } from "./repeats.ts";

Deno.test("only the given volumes are replaced, whatever word precedes their quoted names", () => {
  const text = `${volumeText("data")} has no data on "n2"; ${
    volumeText("data2")
  }, disk "data", volume "data"`;
  assert.equal(
    withoutVolumes(text, ["data"]),
    'a volume has no data on "n2"; volume data2, disk "…", a volume',
  );
});
