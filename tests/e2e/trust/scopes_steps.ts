import assert from "node:assert/strict";
import { IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents: [, , n3], neighbor: id } = trust;
  const grants = ["--image", "test/*", "--domain", "*.shop.example", "--port", "9000-9009"];
  const client = await trust.client("ci", "--role", "operate", "--scope", "shop", ...grants);
  const ci = (...args: string[]) => client.cli(n3, ...args);

  await test.step("a scope permits only its workloads, with their containment", async () => {
    const spawn = ["spawn", "--image", IMAGE, "--node", "n3", "--name"];
    const refusals: [string[], RegExp][] = [
      [["logs", id], /Cannot find workload/],
      [["exec", id, "true"], /Cannot find workload/],
      [["node", "list"], /"ci" can only use the workloads of "shop"/],
      [["secret", "list"], /"ci" has no right to secrets/],
      [[...spawn, "shop-billing", "--dry-run"], /the name must be "shop"/],
      [[...spawn, "blog", "--dry-run"], /the name must be "shop"/],
      [[...spawn, "shop", "--dry-run", "--volume", "blog:/data"], /Cannot mount "blog"/],
      [[...spawn, "shop", "--dry-run", "--userns", "host"], /Cannot use user namespace "host"/],
    ];
    for (const [args, reason] of refusals) {
      await n3.ok(...args);
      assert.match((await ci(...args)).err, reason);
    }
    assert.equal((await ci(...spawn, "shop", "--volume", "shop:/data")).code, 0);
    assert.equal((await ci("exec", "shop", "touch", "/data/x")).code, 0);
    const { out } = await ci("list");
    assert(out.includes("shop") && !out.includes(id), out);
    assert.equal((await ci("stop", "shop", "--grace", "0")).code, 0);
  });

  await test.step("a scope permits only the domains, ports and images of its token", async () => {
    assert.match(
      await n3.ok("token", "list"),
      /^ci +operate +shop +\*\.shop\.example +9000-9009 +test\/\* /m,
    );
    const spawn = ["spawn", "--dry-run", "--node", "n3", "--name", "shop", "--image"];
    const own = await ci(
      ...spawn,
      IMAGE,
      "--domain",
      "a.shop.example",
      "--ports",
      "443:80",
      "--publish",
      "9009:1",
    );
    assert.equal(own.code, 0, own.err);
    const refusals: [string[], RegExp][] = [
      [[IMAGE, "--domain", "blog.example"], /Cannot use domain "blog.example"/],
      [[IMAGE, "--ports", "9010:80"], /Cannot use host port "9010"/],
      [[IMAGE, "--publish", "443:80"], /it can only be shared/],
      [[IMAGE, "--dns", "127.0.0.53"], /Cannot use private name server "127.0.0.53"/],
      [["private/web:1"], /images are limited to test\/\*/],
    ];
    for (const [args, reason] of refusals) {
      await n3.ok(...spawn, ...args);
      assert.match((await ci(...spawn, ...args)).err, reason);
    }
    const local = ["spawn", "--node", "n3", "--name", "shop", "--image", "127.0.0.1:8001/test/web"];
    assert.match(
      (await n3.cli(local)).err,
      /registry "127\.0\.0\.1:8001": its token realm/,
      "the agent's API responds",
    );
    assert.match((await ci(...local)).err, /images are limited to/);
    assert.match((await ci("token", "create", "wider", "--role", "read")).err, /needs the role "admin"/);
  });
};
