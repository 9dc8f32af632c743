import assert from "node:assert/strict";
import { TestHost } from "../../../tests/support/host.ts";
import { FlowRemoval } from "./flow_removal.ts";

const [CLIENT, SERVER, IDLE, OTHER] = [2, 3, 4, 5].map((last) => `10.48.0.${last}`), CLIENT_IPV6 = "fd00::2";

Deno.test("containers that end together share a listing, and lose all their flows", async () => {
  await using host = await TestHost.create();
  for (const [maxOutputBytes, deletions] of [[undefined, 3], [1, 8]]) {
    for (
      const [from, to] of [
        [CLIENT, "192.0.2.1"],
        ["192.0.2.1", SERVER],
        [OTHER, "192.0.2.1"],
        [CLIENT_IPV6, "fd00::9"],
      ]
    ) {
      await host.run("conntrack", ...`-I -s ${from} -d ${to} -p udp --sport 1 --dport 2 -t 600`.split(" "));
    }
    const verbs: string[] = [];
    const removal = new FlowRemoval((request) => {
      verbs.push(request.args[0]);
      return host.runCommand(request.args[0] === "-L" ? { ...request, maxOutputBytes } : request);
    });
    await Promise.all([CLIENT, SERVER, IDLE, CLIENT_IPV6].map((address) => removal.remove(address)));
    assert.deepEqual(verbs, ["-L", "-L", ...Array(deletions).fill("-D")]);
    assert.equal((await host.run("conntrack", "-C")).stdout, "1\n");
    await host.run("conntrack", "-D", "-s", OTHER);
  }
});
