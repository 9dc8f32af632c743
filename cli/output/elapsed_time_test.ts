import assert from "node:assert/strict";
import { stripVTControlCharacters } from "node:util";
import { sleep } from "../../runtime/lib/async.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { withStatus } from "../io.ts";
import { withElapsedTime } from "./elapsed_time.ts";

function scene() {
  const printed: string[] = [];
  const write = (text: unknown) => {
    printed.push(stripVTControlCharacters(`${text}`).trim());
    return Promise.resolve();
  };
  return { printed, streams: { out: write, err: write } };
}

Deno.test("a long step writes its elapsed time to a pipe every ten seconds", async () => {
  using time = new FakeTime();
  const { printed, streams } = scene();
  const step = withElapsedTime(sleep(75_000).then(() => "done"), { label: "copying", io: streams });
  await time.tick(100_000);
  assert.equal(await step, "done");
  assert.deepEqual(printed.slice(4), ["copying (50s)", "copying (1m 0s)", "copying (1m 10s)"]);
});

Deno.test("a short step, and any step of a quiet command, prints no elapsed time", async () => {
  using time = new FakeTime();
  const { printed, streams } = scene();
  const steps = Promise.all([
    withElapsedTime(sleep(2_000), { label: "short", io: withStatus(streams) }),
    withElapsedTime(sleep(20_000), { label: "quiet", io: { ...streams, isQuiet: true } }),
  ]);
  await time.tick(30_000);
  await steps;
  assert.deepEqual(printed, []);
});

Deno.test("a terminal shows the elapsed time above the progress, until the step fails", async () => {
  using time = new FakeTime();
  const { printed, streams } = scene();
  const io = withStatus(streams);
  const step = sleep(4_500).then(() => Promise.reject(new Error("the disk is full")));
  const failure = assert.rejects(withElapsedTime(step, { label: "copying", io }), /the disk is full/);
  await io.status("1 MiB\n");
  await time.tick(10_000);
  await failure;
  assert.deepEqual(printed, ["1 MiB", "copying (3s)\n1 MiB", "copying (4s)\n1 MiB", "1 MiB"]);
});
