import assert from "node:assert/strict";
import { VolumeService } from "../../proto/gen/hypercore/v1/volume_pb.ts";
import { fakeClients } from "../../tests/support/fake.ts";
import { FakeTime } from "../../tests/support/fake_time.ts";
import { withStatus } from "../io.ts";
import type { Api } from "./mod.ts";
import { RESTORING, showProgress } from "./operations.ts";

const LINE = "shop_pg: syncing the mirror on n2, 100.0 MiB of 400.0 MiB, 10.0 MiB/s, 30s left\n";

function scene() {
  const amounts = { doneBytes: 100 << 20, totalBytes: 400 << 20, bytesPerSecond: 10 << 20 };
  const own = { volume: "shop_pg", workload: "", kind: "catch-up" as const, node: "n2", ...amounts };
  const operations = [
    own,
    { ...own, volume: "blog_pg" },
    { ...own, workload: "blog/db.1" },
    { ...own, kind: "export" as const },
  ];
  const clients = fakeClients(
    VolumeService,
    () => ({ listOperations: () => Promise.resolve({ operations }) }),
  );
  const api: Pick<Api, "client"> = { client: (service) => clients(service, "") };
  const printed: unknown[] = [], write = (text: unknown) => Promise.resolve(void printed.push(text));
  return { api, printed, io: { out: write, err: write } };
}

Deno.test("a waiting command writes the progress of its own operations to a pipe", async () => {
  using time = new FakeTime();
  const { api, printed, io } = scene();
  await using _progress = showProgress(api, { io, application: "shop", kinds: RESTORING });
  await time.tick(25_000);
  assert.deepEqual(printed, [LINE, LINE]);
});

Deno.test("on a terminal, the progress is erased before other output and at the end", async () => {
  using time = new FakeTime();
  const { api, printed, io: streams } = scene(), io = withStatus(streams);
  {
    await using _progress = showProgress(api, { io, application: "shop", kinds: RESTORING });
    await time.tick(1_500);
    await io.out("step\n");
    await time.tick(1_000);
  }
  const erased = "\r\x1b[J", drawn = `${erased}\x1b[?7l${LINE}\x1b[?7h\x1b[1A`;
  assert.deepEqual(printed, [drawn, erased, "step\n", drawn, erased]);
});
