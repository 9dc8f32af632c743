import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { sender } from "../../tests/support/local_transfer.ts";
import { counted } from "../lib/progress.ts";
import { hasLargeHoles, volumeSize } from "./file_tools.ts";
import { FileReceiver, type OpenPass, requireRsync } from "./rsync.ts";

const { signal } = new AbortController();

Deno.test("a move of a sparse file sends its data, and not its holes", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  const [data, copy] = [`${dir}/data`, `${dir}/copy`];
  for (const path of [data, copy]) await Deno.mkdir(path);
  const isSparse = async () => await hasLargeHoles(data, { sizeBytes: await volumeSize(data) });
  await Deno.writeFile(`${data}/log`, crypto.getRandomValues(new Uint8Array(60_000)));
  assert.equal(await isSparse(), false);
  await Deno.truncate(`${data}/log`, 32 << 20);
  assert.equal(await isSparse(), true);

  let sentBytes = 0;
  const open: OpenPass = async function* (request, signal) {
    for await (const { stream, startedAtMs } of sender(dir)(request, signal)) {
      const data = () => counted(stream.data(), ({ doneBytes }) => void (sentBytes = doneBytes));
      yield { stream: { ...stream, data }, startedAtMs };
    }
  };
  await new FileReceiver(copy, open, { isCompressed: true }).receive({ isFinal: false, signal });
  assert(sentBytes > 60_000 && sentBytes < 80_000, `${sentBytes} bytes were sent`);
  assert.equal(Buffer.compare(await Deno.readFile(`${copy}/log`), await Deno.readFile(`${data}/log`)), 0);
});

Deno.test("an rsync that was built without zstd does not compress", async () => {
  const withList = (list: string) =>
    requireRsync(() => Promise.resolve({ code: 0, stdout: `Compress list:\n    ${list}\n`, stderr: "" }));
  assert.deepEqual(await withList("lz4 zlibx zlib none"), { canCompress: false });
  assert.deepEqual(await withList("zstd lz4 zlibx zlib none"), { canCompress: true });
});
