import assert from "node:assert/strict";
import { IMAGE, type Steps } from "./trust_cluster.ts";

export const steps: Steps = async (test, trust) => {
  const { agents: [n1, , n3], neighbor: id } = trust;

  await test.step("each role permits its commands, and none of a higher role", async () => {
    const roles = ["read", "operate", "admin"];
    const clients = await Promise.all(roles.map((role) => trust.client(role, "--role", role)));
    const commands = [
      [["list"], ["inspect", id], ["node", "list"], ["stats", "--no-stream"], ["beacon"], ["settings"]],
      [["logs", id], ["exec", id, "true"], ["spawn", "--image", IMAGE, "--dry-run"]],
      [
        ["gossip", "keys", "show"],
        ["node", "uncordon", "n2"],
        ["audit"],
        ["settings", "unset", "hsts"],
        ["node", "join-token", "create"],
        ["token", "create", "eve", "--role", "admin"],
      ],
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
    const [reader, operator] = clients;
    const changes = [
      ["spawn", "--image", IMAGE, "--name", "roles-web", "--node", "n1"],
      ["move", "roles-web", "--to", "n2", "--min-uptime", "1s"],
      ["stop", "roles-web", "--grace", "0"],
    ];
    for (const args of changes) {
      assert.match((await reader.cli(n1, ...args)).err, /needs the role "operate"/, args[0]);
      const { code, err } = await operator.cli(n1, ...args);
      assert.equal(code, 0, err);
    }
    for (const call of ["Spawn", "Move", "Stop"]) {
      assert.match(await n1.ok("audit"), new RegExp(` n1 +operate .*Service/${call} .* ok$`, "m"));
    }
    assert.match(await n1.ok("audit"), new RegExp(` n3 +operate .* WorkloadService/Exec +${id} `));
  });
};
