import assert from "node:assert/strict";
import { IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, , n3], neighbor: id } = trust;

  await test.step("each role permits its commands, and none of a higher role", async () => {
    const roles = ["read", "operate", "admin"];
    const clients = await Promise.all(roles.map((role) => trust.client(role, "--role", role)));
    const commands = [
      [["list"], ["inspect", id], ["members"]],
      [["logs", id], ["exec", id, "true"], ["spawn", "--image", IMAGE, "--dry-run"]],
      [["keys", "show"], ["audit"], ["join-token", "create"], ["token", "create", "eve", "--role", "admin"]],
    ];
    for (const [has, client] of clients.entries()) {
      for (const [needs, lines] of commands.entries()) {
        for (const args of lines) {
          const { code, err } = await client.cli(n3, ...args);
          const what = `${args.join(" ")} as ${roles[has]}: ${err}`;
          assert.equal(code === 0, has >= needs, what);
          if (has < needs) assert.match(err, new RegExp(`needs the role "${roles[needs]}`), what);
        }
      }
    }
    assert.match(await n1.ok("audit"), new RegExp(` n3 +operate .* WorkloadService/Exec +${id} `));
  });
};
