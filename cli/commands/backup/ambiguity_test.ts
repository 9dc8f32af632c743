import assert from "node:assert/strict";
import { Code, ConnectError } from "@connectrpc/connect";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const moment = { atMs: 1n, volumes: ["data"], nodes: ["n2"], hasImages: true };

/**
 * Runs a command line against an agent that has the application `shop` and the `other` one, and fails with `code` for any third.
 * `API` stands for the agent's address. Returns the result with the backups and restores that the agent was asked for.
 */
async function run(line: string, { other = "", code = Code.NotFound } = {}) {
  const calls: string[] = [];
  await using api = await serveFakeApi({
    previews: { restore: () => ({}) },
    apps: {
      listBackups({ application }) {
        if (!["shop", other].includes(application)) throw new ConnectError("no answer", code);
        return { moments: [moment] };
      },
      backup: ({ application }) => (calls.push(`back up ${application}`), { moment }),
      restore: ({ application }) => (calls.push(`restore ${application}`), { atMs: 1n }),
    },
  });
  const env = line.includes("API") ? undefined : { HYPERCORE_API: api.address };
  return { ...await runCli(line.replace("API", api.address).split(" "), { env }), calls };
}

Deno.test("backup NAME is rejected if NAME is both an application and a subcommand", async () => {
  for (const other of ["create", "list", "ls", "restore", "acknowledge", "offsite", "recover"]) {
    for (
      const line of [
        `-p shop backup ${other}`,
        `backup ${other} --json --api API`,
        `backup --api API ${other}`,
      ]
    ) {
      const { code, err, calls } = await run(line, { other });
      assert.deepEqual([code, calls], [2, []], line);
      assert.match(
        err,
        new RegExp(`: hypercore backup create ${other}\n.*: hypercore backup ${other} [A-Z]+\n$`),
      );
    }
  }
  assert.equal((await run("-p shop backup restore --yes", { other: "restore" })).code, 2);
});

Deno.test("the unambiguous spellings work with an application named restore", async () => {
  const expected = {
    "backup create restore": "back up restore",
    "-p restore backup": "back up restore",
    "backup shop": "back up shop",
    "backup restore shop": "restore shop",
    "backup restore restore": "restore restore",
  };
  for (const [line, call] of Object.entries(expected)) {
    assert.deepEqual((await run(line, { other: "restore" })).calls, [call], line);
  }
});

Deno.test("backup restore takes the project only if no application is named restore", async () => {
  assert.deepEqual((await run("-p shop backup restore")).calls, ["restore shop"]);
  const unsure = await run("-p shop backup restore", { code: Code.Internal });
  assert.deepEqual([unsure.code, unsure.calls], [1, []]);
});

Deno.test("the flags of backup reach the commands two levels below it", async () => {
  const { err } = await runCli(["backup", "--api", "127.0.0.1:1", "offsite", "status"]);
  assert.match(err, /127\.0\.0\.1:1\b/);
});

Deno.test("flags before a subcommand apply to it", async () => {
  await using api = await serveFakeApi({ apps: { listBackups: () => ({}) } });
  const { code, out } = await runCli(["backup", "--api", api.address, "--json", "list", "shop"]);
  assert.deepEqual([code, JSON.parse(out)], [0, []]);
});
