import assert from "node:assert/strict";
import { type HostMount, parseMountTable } from "./mount_table.ts";
import { SourceDisks } from "./source_disks.ts";

function tableWith(...mountPoints: string[]): HostMount[] {
  const lines = ["/", ...mountPoints].map((path, at) => `${at + 1} 0 8:${at} / ${path} rw - ext4 /dev/sd rw`);
  return parseMountTable(lines.join("\n"));
}

async function withDisks(test: (disks: SourceDisks, file: string) => Promise<void>): Promise<void> {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await test(new SourceDisks(dir), `${dir}/source-disks.json`);
}

Deno.test("a disk that was mounted after the deploy is remembered at the next start", () =>
  withDisks(async (disks) => {
    await disks.record(["/tank/shop/db"], tableWith());
    await disks.observe(["/tank/shop/db"], tableWith("/tank"));
    assert.equal(await disks.unmountedAt("/tank/shop/db", tableWith("/tank")), undefined);
    assert.equal(await disks.unmountedAt("/tank/shop/db", tableWith()), "/tank");
  }));

Deno.test("a start never replaces a disk that is not mounted", () =>
  withDisks(async (disks) => {
    await disks.observe(["/tank/db"], tableWith("/tank", "/tank/db"));
    await disks.observe(["/tank/db"], tableWith("/tank"));
    assert.equal(await disks.unmountedAt("/tank/db", tableWith("/tank")), "/tank/db");
  }));

Deno.test("all paths on one disk share an entry", () =>
  withDisks(async (disks, file) => {
    await disks.observe(["/tank/a", "/tank/b", "/elsewhere/c"], tableWith("/tank"));
    assert.deepEqual(JSON.parse(await Deno.readTextFile(file)), { "/tank": "/tank" });
    assert.equal(await disks.unmountedAt("/tank/new", tableWith()), "/tank");
    assert.equal(await disks.unmountedAt("/tanker", tableWith()), undefined);
  }));

Deno.test("root can forget a disk for one path, or for all", () =>
  withDisks(async (disks, file) => {
    await Deno.writeTextFile(file, JSON.stringify({ "/tank/a": "/tank", "/tank/b": "/tank" }));
    await disks.observe(["/tank/c"], tableWith("/tank"));
    const waiting = () =>
      Promise.all(["a", "b", "c"].map((name) => disks.unmountedAt(`/tank/${name}`, tableWith())));
    assert.deepEqual(await disks.forget("/tank", tableWith("/tank")), []);
    assert.deepEqual(await disks.forget("/tank/c", tableWith()), ["/tank"]);
    assert.deepEqual(await waiting(), ["/tank", "/tank", undefined]);
    assert.deepEqual(await disks.forget("/tank", tableWith()), ["/tank"]);
    assert.deepEqual(await waiting(), [undefined, undefined, undefined]);
  }));
