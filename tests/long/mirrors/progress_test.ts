/** Commands show the progress of real transfers: a part of `make test-long NAME=mirrors`. Slow links make each last several seconds. */
import assert from "node:assert/strict";
import { LiveCluster } from "../../e2e/support/live_cluster.ts";
import { busyboxImage } from "../../support/images.ts";

const LINK = ["rate", "100mbit", "burst", "256k", "latency", "50ms"];
const AMOUNTS = /[\d.]+ MiB of [\d.]+ MiB, [\d.]+ [KM]iB\/s, \d+[sm] left/.source;

Deno.test("long work on a volume shows its bytes, rate and remaining time", async (t) => {
  await using cluster = await LiveCluster.start(3);
  const { agents: [n1], lan } = cluster;
  await n1.load(busyboxImage(), "progress:1");
  await n1.ok(..."spawn --name db --node n1 --volume pg:/data progress:1 -- sleep 9999".split(" "));
  await n1.ok("exec", "db", "sh", "-c", "busybox head -c 64000000 /dev/urandom >/data/file");
  for (const host of lan.hosts) await host.run("tc", "qdisc", "add", "dev", "lan0", "root", "tbf", ...LINK);
  const shows = (command: string, action: string) =>
    t.step(command, async () => {
      const { code, out } = await n1.terminal(`hypercore ${command}`);
      assert.equal(code, 0, out);
      assert.match(out, new RegExp(`pg: ${action}, ${AMOUNTS}`));
    });

  await shows("move db --to n2 --min-uptime 0s", "moving to n2");
  await shows("volume set pg --copies 2", "syncing the mirror on n[13]");
  await shows("volume export pg >/dev/null", "exporting from n2");
  // restic counts what it has read, and its buffers can take the first file within one report.
  await n1.ok("exec", "db", "sh", "-c", "busybox head -c 128000000 /dev/urandom >/data/more");
  await shows("volume backup pg", "backing up on n2");
  await shows("volume restore pg --as old --node n2", "restoring on n2");
});
