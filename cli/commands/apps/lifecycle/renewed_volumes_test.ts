import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { serveFakeApi } from "../../../testing/fake_api.ts";
import { runCli } from "../../../testing/run_cli.ts";

Deno.test("down fails if an anonymous volume keeps its old content", async () => {
  const services = [{ name: "web", replicas: 1, renewedVolumes: ["shop.web..away", "shop.web..here"] }];
  await using api = await serveFakeApi({
    apps: {
      list: () => ({ applications: [{ name: "shop", services }] }),
      async *remove() {
        yield await Promise.resolve({ event: { case: "outcome" as const, value: {} } });
      },
    },
    volumes: {
      setAside({ name }) {
        if (name.endsWith("away")) throw new ConnectError('node "n2" is unreachable', Code.Unavailable);
        return { keptAs: `${name}-previous` };
      },
    },
  });
  const { code, err } = await runCli(["down", "shop/", "--api", api.address]);
  assert.equal(code, 1, err);
  assert.match(err, /volume shop\.web\.\.here is filled from the image/);
  assert.match(err, /Cannot renew the anonymous volume "shop\.web\.\.away".*volume remove shop\.web\.\.away/);
});

Deno.test("a down that fails renews the anonymous volumes only if the removal is stored", async () => {
  for (const isStored of [true, false]) {
    const services = [{ name: "web", replicas: 1, renewedVolumes: ["shop.web..cache"] }];
    let applications = [{ name: "shop", services }];
    await using api = await serveFakeApi({
      apps: {
        list: () => ({ applications }),
        async *remove() {
          if (isStored) applications = [];
          const value = { problem: 'node "n3" is unreachable' };
          yield await Promise.resolve({ event: { case: "outcome" as const, value } });
        },
      },
      volumes: { setAside: ({ name }) => ({ keptAs: `${name}-previous` }) },
    });
    const { code, err } = await runCli(["down", "shop/", "--api", api.address]);
    assert.deepEqual([code, err.includes("is filled from the image")], [1, isStored], err);
  }
});
