import assert from "node:assert/strict";
import { until } from "../../../tests/support/until.ts";
import { appRoute, echo, exchangeRaw, proxyTo, TestUpstream } from "../testing/support.ts";

const COUNT = 10_000;
/** Maximum growth of the resident memory per waiting request with its connection, as docs/explanations/network.md gives it. */
const MAX_BYTES_EACH = 64 * 1024;

Deno.test("10,000 waiting requests take bounded memory, and none fails for any site", async () => {
  await using upstream = new TestUpstream(echo);
  await using own = await proxyTo(upstream, { workers: 2, limits: { switchWaitMs: 600_000 } });
  const { proxy, port } = own;
  const route = (id: string) => ({ ...appRoute(port, upstream.port), id });
  const outage = (id: string) => ({
    id,
    aliases: [],
    hostPort: port,
    reason: "is starting",
    isSwitching: true,
  });
  const visit = async (host: string) =>
    assert.match(
      await exchangeRaw(port, `GET / HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n\r\n`),
      /^HTTP\/1\.1 200 /,
    );
  const visitUntil = (count: number) =>
    until(`${count} requests wait`, async () => {
      await visit("blog");
      return (await proxy.stats()).waitingRequests === count;
    });
  await proxy.apply([route("blog")], { outages: [outage("app"), outage("wiki")] });
  const before = Deno.memoryUsage().rss;
  await using crowd = new Deno.Command(Deno.execPath(), {
    args: ["run", "-A", "--no-check", import.meta.resolve("../testing/crowd.ts"), `${port}`, `${COUNT}`],
    stdout: "piped",
  }).spawn();
  await visitUntil(COUNT);
  const bytes = Deno.memoryUsage().rss - before;
  console.log(`${COUNT} waiting requests take ${Math.round(bytes / 1024 ** 2)} MiB`);
  assert.ok(bytes < COUNT * MAX_BYTES_EACH);

  const late = visit("wiki");
  await visitUntil(COUNT + 1);
  await proxy.apply(["app", "blog", "wiki"].map(route));
  await Promise.all([late, visitUntil(0)]);
  assert.equal(await new Response(crowd.stdout).text(), `${COUNT}\n`);
});
