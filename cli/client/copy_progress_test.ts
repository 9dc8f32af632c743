import assert from "node:assert/strict";
import { fake } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { showCopyProgress } from "./copy_progress.ts";
import type { Api } from "./mod.ts";

Deno.test("a command that waits for copies shows those that catch up", async () => {
  using time = new FakeTime();
  const copies = [{ node: "n1", totalBytes: 0 }, { node: "n2", progress: 0.25, totalBytes: 400 << 20 }];
  const api = fake<Api>({
    client: () => ({ list: () => Promise.resolve({ volumes: [{ name: "pg", copies }] }) }) as never,
  });
  const printed = Promise.withResolvers<unknown>();
  await using _progress = showCopyProgress(api, {
    stderrIsTerminal: true,
    err: (text) => Promise.resolve(printed.resolve(text)),
  });
  assert.match(
    String(await time.run(printed.promise)),
    /^pg {2}copying {2}n2 {2}100\S* ?MiB of 400\S* ?MiB\n$/,
  );
});
