import assert from "node:assert/strict";
import { nameWithTime, slotId, slotVolumeName } from "../../runtime/volumes/names.ts";
import { parseMount, parseVolume } from "../parse/mounts.ts";
import { serveFakeApi } from "../testing/fake_api.ts";
import { runCli } from "../testing/run_cli.ts";

const replica = { application: "shop", service: "db", slot: 1 }, target = "/var/lib/mysql";
const ALIAS = `shop/db.1:${target}`, STORED = slotVolumeName(slotId(replica), target);

Deno.test("each name that volume list shows means the same volume in other commands", async () => {
  const global = slotVolumeName(slotId({ ...replica, slot: "node" }), target);
  const names = [STORED, nameWithTime(STORED, 0), global, "pg"], removed: string[] = [];
  await using api = await serveFakeApi({
    volumes: {
      list: () => ({ volumes: names.map((name) => ({ name, node: "n1", workload: "shop/db.1", target })) }),
      remove: ({ name }) => (removed.push(name), {}),
    },
  });
  const volume = async (...args: string[]) => (await runCli(["volume", ...args, "--api", api.address])).out;
  const shown = (await volume("list")).trim().split("\n").slice(1).map((line) => line.split(" ")[0]);
  assert.deepEqual(shown, [ALIAS, `${ALIAS}@19700101-000000`, global, "pg"]);
  for (const name of shown) assert.equal(await volume("remove", name), `${name}\n`);
  assert.deepEqual(removed, names);
  assert.deepEqual(shown.map((name) => parseVolume(`${name}:/old:ro`).source), names);
  assert.deepEqual(shown.map((name) => parseMount(`src=${name},dst=/old`).source), names);
  assert.equal(JSON.parse(await volume("list", "--json"))[0].name, STORED);
  assert.doesNotMatch(await volume("inspect", ALIAS), /db\.1:/);
});

Deno.test("messages show the alias of a volume, or its stored name if the lookup fails", async () => {
  const apps = { listBackups: () => ({ unreachable: [`"${STORED}" is at /volumes/${STORED}`] }) };
  const list = () => ({ states: [{ workloads: [{ sourceRequest: { replica, mounts: [{ target }] } }] }] });
  for (const [cluster, shown] of [[{ list }, ALIAS], [{}, STORED]] as const) {
    await using api = await serveFakeApi({ apps, cluster });
    const { code, err } = await runCli(["backups", "shop", "--api", api.address]);
    assert.equal(code, 0);
    assert(err.endsWith(`"${shown}" is at /volumes/${STORED}\n`), err);
  }
});
