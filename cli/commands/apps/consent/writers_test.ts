import assert from "node:assert/strict";
import { Allowlist } from "../../../../runtime/access/allowlist.ts";
import { ManagedDirectoryStore } from "../../../../runtime/managed_directories/store.ts";
import { fake } from "../../../../tests/support/fake.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { Writers } from "./writers.ts";

function tempDir(stack: DisposableStack): string {
  return stack.adopt(Deno.makeTempDirSync(), (dir) => Deno.removeSync(dir, { recursive: true }));
}

/** Judges a path, which a symbolic `link` may lead to, on the machine with this data directory. */
async function judge(dataDir: string, { path, link }: { path: string; link?: string }) {
  const resolved = { path: link ?? path, realPath: path, links: link === undefined ? [] : [link] };
  const inquiry = { options: fake<ClientOptions>({ dataDir }), io: fake<Io>({ env: () => undefined }) };
  const writers = await Writers.of([resolved], inquiry);
  return { couldWrite: writers.couldWrite(resolved), escapes: writers.hasEscapingLink(resolved) };
}

Deno.test("a path stays writable after root has withdrawn it from the workloads", async () => {
  using stack = new DisposableStack();
  const dataDir = tempDir(stack);
  const entries = ["app:shop:/a/shop:suid", "/a/shared", "written-project:/a/old", "/a/read:ro"];
  await Deno.writeTextFile(`${dataDir}/allowed`, entries.join("\n"));
  await new Allowlist({ dataDir, allowedMounts: ["/a/flag"] }).recordFlags();
  const written = async () => {
    const names = ["shop", "shared", "old", "flag", "read", "shop-2"];
    const all = await Promise.all(names.map((name) => judge(dataDir, { path: `/a/${name}/compose.yaml` })));
    return names.filter((_, index) => all[index].couldWrite).join();
  };
  assert.equal(await written(), "shop,shared,old,flag");
  await new Allowlist({ dataDir }).remove(entries);
  await new Allowlist({ dataDir }).recordFlags();
  assert.equal(await written(), "shop,shared,old,flag");
});

Deno.test("in a managed directory, every file is writable, and no link may lead up", async () => {
  using stack = new DisposableStack();
  const dataDir = tempDir(stack);
  const store = new ManagedDirectoryStore(dataDir);
  using _lock = await store.lock("a");
  await store.put({ id: "a", application: "a", path: "/a", volume: "a", askedAtMs: 0, isTaken: true });
  const link = "/a/data/link";
  assert.deepEqual(await judge(dataDir, { path: "/a/data/b/c", link }), { couldWrite: true, escapes: false });
  assert.deepEqual(await judge(dataDir, { path: "/a/.env", link }), { couldWrite: true, escapes: true });
});

Deno.test("every path counts as writable on a node whose history cannot be read", async () => {
  using stack = new DisposableStack();
  const dir = tempDir(stack);
  await Deno.writeTextFile(`${dir}/file`, "");
  assert.equal((await judge(`${dir}/file`, { path: "/a" })).couldWrite, true);
  assert.equal((await judge(`${dir}/absent`, { path: "/a" })).couldWrite, false);
});

Deno.test("root knows the checkouts of the user who has run sudo", async () => {
  const files: Record<string, string> = {
    "/etc/passwd": "root:x:0:0::/root:/bin/sh\nowner:x:1000:1000::/home/owner:/bin/sh\n",
    "/home/owner/.local/state/hypercore/checkouts.json":
      '[{"path":"/a","fileId":"","hasUnknownWriters":true}]',
  };
  const io = fake<Io>({
    env: (name: string) => name === "SUDO_USER" ? "owner" : undefined,
    readTextFile: (path: string) => files[path],
  });
  const paths = ["/a/compose.yaml", "/b/compose.yaml"].map((path) => ({ path, realPath: path, links: [] }));
  const writers = await Writers.of(paths, { options: fake<ClientOptions>({ dataDir: "/absent" }), io });
  assert.deepEqual(paths.map((each) => writers.couldWrite(each)), [true, false]);
});
