import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import { DEADLINE_MS } from "../../tests/support/until.ts";
import { openRoot } from "../trees/foreign_trees.ts";
import { LayerFiles } from "../oci/layer_files.ts";
import { seedFile, seedIfEmpty } from "../volumes/seed.ts";
import { run } from "./context.ts";
import { copyNodes } from "./testing/qemu_nodes.ts";
import { FULL_SPEED } from "./testing/store_node.ts";

const sizeBytes = 16 << 20;
/** Connects from a stranger's address, and then from the primary's. */
const CONNECT = `
import select, socket, sys
target, port, first, second = sys.argv[1:]
stranger = socket.socket(socket.AF_INET6 if ":" in target else socket.AF_INET)
stranger.bind((first, 0)); stranger.setblocking(False); stranger.connect_ex((target, int(port)))
greeting = socket.create_connection((target, port), ${DEADLINE_MS / 1000}, (second, 0)).recv(8).decode()
print(f"holder: {greeting}, stranger connected: {bool(select.select([], [stranger], [], 0)[1])}")`;

Deno.test("links in a copy's file system lead its primary to no directory of the node", async () => {
  await using nodes = await copyNodes(1, { hasOwnDisks: false });
  const [node] = nodes, { primary } = node.copy, outside = `${node.site.dir}/outside`;
  const edit = (request: string) => run(["debugfs", "-w", "-R", request, node.image]);
  await Deno.mkdir(outside);
  await Deno.writeTextFile(`${outside}/marker`, "");
  await node.copy.create({ sizeBytes });

  await edit(`symlink data ${outside}`);
  await assert.rejects(node.mount([]), /"data" in its file system is not a directory/);
  assert.equal(existsSync(`${node.data}/marker`), false);
  assert.deepEqual(await primary.check(DEADLINE_MS), { kind: "unmounted" });

  await edit("rm data");
  await edit(`symlink grow ${outside}/created`);
  await node.mount([]);
  await primary.grow(2 * sizeBytes, []);
  assert.deepEqual(readdirSync(outside), ["marker"]);
  await run(["findmnt", "--options", "+nosuid,+nodev", node.data]);
});

Deno.test("a mirrored volume gets its first files through its opened directory", async () => {
  await using nodes = await copyNodes(1, { hasOwnDisks: false });
  const [node] = nodes, { dir } = node.site, draft = `${dir}/draft`;
  await node.copy.create({ sizeBytes });
  await node.mount([]);
  for (const path of ["layer/www/pages", "outside"]) await Deno.mkdir(`${dir}/${path}`, { recursive: true });
  const layerFiles = new LayerFiles();
  using volume = openRoot(node.data);
  using part = volume.openOrCreate("part");
  await Deno.rename(`${node.data}/part`, `${node.data}/renamed`);
  await Deno.symlink(`${dir}/outside`, `${node.data}/part`);

  await seedIfEmpty(part, { layers: [`${dir}/layer`], source: "/www", layerFiles, draft });
  const file = {
    target: "/marker",
    data: new Uint8Array(1),
    uid: 0,
    gid: 0,
    mode: 0o644,
    isDirectory: false,
  };
  await seedFile(part, { name: "marker", file, draft });
  await assert.rejects(seedFile(volume, { name: "part/marker", file, draft }), { code: "invalid" });
  assert.deepEqual(readdirSync(`${node.data}/renamed`).sort(), [".marker.deployed", "marker", "pages"]);
  assert.deepEqual(readdirSync(`${dir}/outside`), []);
});

Deno.test("an export runs without privileges, and answers only its primary", async (t) => {
  await using nodes = await copyNodes(2, { hasOwnDisks: false });
  const [a, b] = nodes;
  for (const node of nodes) await node.copy.create({ sizeBytes, isBlank: node !== a });

  await t.step("it has a user of its own, and no capabilities", async () => {
    await a.copy.primary.resync(b, FULL_SPEED);
    await a.mount([b]);
    const status = await Deno.readTextFile(`/proc/${await b.pid("export")}/status`);
    assert.match(status, /^Uid:(\t[1-9]\d+){4}\nGid:(\t[1-9]\d+){4}$/m);
    assert.match(status, /^(Cap\w+:\t0+\n){5}NoNewPrivs:\t1$/m);
    const { uid, gid, mode } = await Deno.stat(b.image);
    assert.deepEqual([uid, gid, mode! & 0o777], [0, 0, 0o600]);
    assert.ok(await a.copy.primary.unmount());
  });

  for (const address of ["fd00:0:0:1::1", "fd00:0:0:2::1"]) {
    await b.host.run("ip", "address", "add", address, "dev", "lo", "nodad");
  }
  const cases = [
    { host: "127.0.0.1", target: "127.0.0.1", primaryHost: "127.0.0.2", stranger: "127.0.0.3" },
    { host: "::", target: "127.0.0.1", primaryHost: "127.0.0.2", stranger: "127.0.0.3" },
    { host: "::1", target: "::1", primaryHost: "fd00:0:0:1::1", stranger: "fd00:0:0:2::1" },
  ];
  for (const { target, stranger, ...addresses } of cases) {
    await t.step(`on ${addresses.host}, ${stranger} gets no connection`, async () => {
      const { port } = await b.copy.mirror.open(
        { key: "0".repeat(64), sizeBytes, isContinued: false },
        addresses,
      );
      const { stdout } = await b.host.run(
        "python3",
        "-Sc",
        CONNECT,
        target,
        `${port}`,
        stranger,
        addresses.primaryHost,
      );
      assert.equal(stdout, "holder: NBDMAGIC, stranger connected: False\n");
    });
  }
});
