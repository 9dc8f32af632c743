import assert from "node:assert/strict";
import { adminService, type AdminServiceOptions } from "../../../agent/operations/admin/admin_service.ts";
import { SerfMember } from "../../../agent/cluster/state/serf_member.ts";
import { silentLog } from "../../../runtime/lib/log.ts";
import { serveFakeApi } from "../../testing/fake_api.ts";
import { runCli } from "../../testing/run_cli.ts";

const OLD = new Uint8Array(32).fill(1);
const FRESH = new Uint8Array(32).fill(2);

async function member(dir: string, name: string, keys: Uint8Array[] = [OLD]): Promise<SerfMember> {
  return await SerfMember.open({
    name,
    nodeId: `id-${name}`,
    bind: { host: "127.0.0.1", port: 0 },
    profile: "lan",
    tags: {},
    keys,
    isMember: () => true,
    mayShareName: () => true,
    snapshotFile: `${dir}/${name}.snapshot`,
    log: silentLog,
  });
}

function admin(membership: SerfMember) {
  return serveFakeApi({
    admin: adminService({ membership, enrolled: { isEnforced: false } } as AdminServiceOptions),
  });
}

Deno.test("keys rotate replaces the key on all members", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await using a = await member(dir, "a");
    await using b = await member(dir, "b");
    await b.join([`127.0.0.1:${a.serf.local.port}`]);
    await using api = await admin(a);
    const given = await runCli(["gossip", "keys", "rotate", FRESH.toBase64(), "--api", api.address]);
    assert.equal(given.code, 0, given.err);
    assert.equal(given.out, `new key ${FRESH.toBase64()}\n2 of 2 members responded\n`);
    assert.deepEqual([a.keys, b.keys], [[FRESH], [FRESH]]);
    const made = await runCli(["gossip", "keys", "rotate", "--json", "--api", api.address]);
    const { keys, step } = JSON.parse(made.out);
    assert.equal(step, "remove");
    assert.notEqual(keys[0].key, FRESH.toBase64());
    for (const { keys: ring } of [a, b]) assert.deepEqual(ring.map((each) => each.toBase64()), [keys[0].key]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("without enrolment, keys are installed, used and removed on all members", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await using a = await member(dir, "a");
    await using b = await member(dir, "b");
    await b.join([`127.0.0.1:${a.serf.local.port}`]);
    await using api = await admin(a);
    const steps: [string, Uint8Array, RegExp, Uint8Array[]][] = [
      ["use", FRESH, /Cannot use the key everywhere: .*b: requested key is not in the keyring/, [OLD]],
      ["install", FRESH, /^$/, [OLD, FRESH]],
      ["use", FRESH, /^$/, [FRESH, OLD]],
      ["remove", FRESH, /b: removing the primary key is not allowed/, [FRESH, OLD]],
      ["remove", OLD, /^$/, [FRESH]],
    ];
    for (const [operation, key, error, ring] of steps) {
      const { code, err } = await runCli(["gossip", "keys", operation, key.toBase64(), "--api", api.address]);
      assert.match(err, error);
      assert.deepEqual([code, a.keys, b.keys], [err === "" ? 0 : 1, ring, ring]);
    }
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("keys rotate reports where it stopped and how to resume", async () => {
  await using api = await serveFakeApi({
    admin: {
      manageKeys: ({ key }) => ({
        members: 3,
        answers: 2,
        errors: {},
        keys: [{ key, nodes: 2, primaryOn: 0 }],
        step: "install",
      }),
    },
  });
  const { code, err } = await runCli(["gossip", "keys", "rotate", FRESH.toBase64(), "--api", api.address]);
  assert.equal(code, 1);
  assert(err.includes(
    `Cannot rotate the key everywhere: 1 did not respond; stopped at "install", and all nodes can still communicate; fix the failing nodes, ` +
      `then run: hypercore gossip keys rotate ${FRESH.toBase64()}`,
  ));
});

Deno.test("keys remove refuses a key that no member has", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await using a = await member(dir, "a");
    await using b = await member(dir, "b", [OLD, FRESH]);
    await b.join([`127.0.0.1:${a.serf.local.port}`]);
    await using api = await admin(a);
    const remove = (key: Uint8Array) =>
      runCli(["gossip", "keys", "remove", key.toBase64(), "--api", api.address]);
    const { code, err } = await remove(new Uint8Array(32).fill(3));
    assert.equal(code, 1);
    assert.equal(err, "hypercore: Cannot remove the gossip key: no member that responds has this key\n");
    assert.equal((await remove(FRESH)).code, 0);
    assert.deepEqual([a.keys, b.keys], [[OLD], [OLD]]);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("keys rotate refuses an invalid key, and a cluster without encryption", async () => {
  const dir = await Deno.makeTempDir();
  try {
    await using plain = await member(dir, "plain", []);
    await using api = await admin(plain);
    const { code, err } = await runCli(["gossip", "keys", "rotate", "--api", api.address]);
    assert.equal(code, 1);
    assert.match(err, /this cluster runs without encryption/);
    assert.equal((await runCli(["gossip", "keys", "rotate", "short", "--api", api.address])).code, 2);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
});

Deno.test("node revoke prints what the node wrote and could read, and whom it enrolled", async () => {
  const answer = {
    nodeId: "id-3",
    exposed: [{ subject: "secret/x", remedy: "hypercore secret set x" }],
    enrolled: [{ id: "id-5", name: "n5\n" }],
    unconfirmed: [
      { node: "n3", subject: "api-token/ci", detail: "role admin\n", suspended: true },
      { node: "n3", subject: "app/shop", detail: "", suspended: false },
    ],
    workloads: ["web"],
  };
  await using api = await serveFakeApi({ admin: { revoke: () => answer } });
  const command = ["node", "revoke", "n3", "--api", api.address];
  const { code, out, err } = await runCli(command);
  assert.equal(code, 0, err);
  assert.deepEqual(out.split("\n"), [
    "revoked id-3; the other members have new keys",
    "the revoked node added these members; revoke any that you do not recognize:",
    "  id-5 n5?",
    'the revoked node made these changes, which are quarantined until you run "hypercore node confirm n3":',
    "  api-token/ci: role admin?",
    "the revoked node made these changes, which stay in force; check them:",
    "  app/shop",
    "the revoked node's workloads can start on other nodes; stop any that you do not recognize:",
    "  web",
    "the revoked node could read these secrets; replace them:",
    "  secret/x: hypercore secret set x",
    "",
  ]);
  const json = await runCli([...command, "--json"]);
  assert.deepEqual(JSON.parse(json.out), { ...answer, missing: [] });
});
