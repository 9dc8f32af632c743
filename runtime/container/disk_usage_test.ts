import assert from "node:assert/strict";
import { deletedFiles } from "./disk_usage.ts";

Deno.test("deleted files count although the process closes another file meanwhile", async () => {
  const path = await Deno.makeTempFile();
  const other = Deno.openSync("/dev/null");
  using file = Deno.openSync(path, { write: true });
  file.writeSync(new Uint8Array(1 << 20));
  file.syncSync();
  Deno.removeSync(path);
  const { stat } = Deno;
  Deno.stat = (link) => {
    Deno.stat = stat;
    other.close();
    return stat(link);
  };
  try {
    const { dev, blocks } = file.statSync();
    assert.ok((await deletedFiles([Deno.pid])).some((each) => each.dev === dev && each.blocks === blocks));
  } finally {
    Deno.stat = stat;
  }
});
