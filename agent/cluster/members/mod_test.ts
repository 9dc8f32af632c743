import assert from "node:assert/strict";
import { silentLog } from "../../../runtime/lib/log.ts";
import { ClusterSecrets, newSecret } from "./cluster_secrets.ts";
import { TestMember } from "./test_member.ts";
import { Members } from "./mod.ts";

Deno.test("a node does not start while it cannot tell which member was revoked", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = await Deno.makeTempDir({ prefix: "hc-dispute-" });
  stack.defer(() => Deno.remove(dir, { recursive: true }));
  const [one, other, away] = await Promise.all([1, 2, 3].map(() => TestMember.open()));
  await one.deny(other);
  await other.deny(one);
  const addresses = [];
  for (const member of [one, other]) addresses.push([member.id, stack.use(await member.serve()).address]);
  await Deno.writeTextFile(`${dir}/addresses.json`, JSON.stringify(addresses));
  const secrets = await ClusterSecrets.open(dir);
  await secrets.replace({ version: 1n, secrets: [newSecret()] });
  const opening = Members.open({
    node: { id: away.id, name: "away", instanceId: "1" },
    dataDir: dir,
    dir,
    identity: away.identity,
    records: away.records,
    keys: { ring: { keys: [], isNew: false }, secrets },
    allowsOriginals: false,
    endWorkloads: () => Promise.resolve(),
    isClone: () => Promise.resolve(false),
    crash() {},
    log: silentLog,
  });
  await assert.rejects(opening, {
    message:
      `Cannot start: the nodes "${other.id}", "${one.id}" have revoked each other; stop or block the wrong one, and all members that accept its revocation`,
  });
  assert.deepEqual(away.records.list(""), []);
});
