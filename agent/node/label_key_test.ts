import assert from "node:assert/strict";
import { removeAll } from "../../runtime/lib/files.ts";
import { silentLog as log } from "../../runtime/lib/log.ts";
import { fake } from "../../tests/support/fake.ts";
import type { ClusterSubsystem } from "../cluster/mod.ts";
import { TAG } from "../cluster/core/tags.ts";
import { checkDataFormat, markDataFormat, readDataFormat } from "./data_format.ts";
import { releasesOf } from "./label_conversion.ts";
import { LABEL_KEY_FILE, LabelKey, type Releases } from "./label_key.ts";

const LABELS = { dsn: "password=märker" };
const { signal } = new AbortController();

async function newDataDir() {
  const path = await Deno.makeTempDir();
  await markDataFormat(path);
  return {
    path,
    open: (releases: Releases) =>
      LabelKey.open({ dataDir: path, releases: () => Promise.resolve(releases), log }),
    [Symbol.asyncDispose]: () => removeAll(path),
  };
}

Deno.test("a node can go back until all members are upgraded and it has labels", async () => {
  await using dir = await newDataDir();
  for (const [releases, labels] of [["unknown", LABELS], ["upgraded", {}], ["mixed", LABELS]] as const) {
    const key = await dir.open(releases);
    await key.prepare(labels, signal);
    await key.create();
    assert.deepEqual([key.seal(LABELS), await readDataFormat(dir.path)], [undefined, "3"], releases);
  }
});

Deno.test("a node that has seen all members upgraded encrypts labels, and cannot go back", async () => {
  await using dir = await newDataDir();
  await (await dir.open("upgraded")).create();
  const key = await dir.open("unknown");
  await Promise.all([key.prepare(LABELS, signal), markDataFormat(dir.path, 4)]);
  await assert.rejects(checkDataFormat(dir.path, { oldest: 3, newest: 4 }), /it has format 5/);
  assert.equal((await Deno.stat(`${dir.path}/${LABEL_KEY_FILE}`)).mode! & 0o777, 0o600);
  const restarted = await dir.open("mixed");
  for (const each of [key, restarted]) assert.deepEqual(restarted.unseal(each.seal(LABELS)!), LABELS);
});

Deno.test("a lost or damaged key is an error that names its file", async () => {
  await using dir = await newDataDir();
  const key = await dir.open("upgraded");
  await key.prepare(LABELS, signal);
  const sealed = key.seal(LABELS)!;
  await Deno.remove(`${dir.path}/${LABEL_KEY_FILE}`);
  const lost = await dir.open("upgraded");
  assert.throws(() => lost.unseal(sealed), /labels\.key": the file is missing/);
  await lost.create();
  assert.throws(() => lost.unseal(sealed), /labels\.key".*restore that file/);
  await Deno.writeTextFile(`${dir.path}/${LABEL_KEY_FILE}`, "");
  await assert.rejects(dir.open("upgraded"), /labels\.key": the file is damaged/);
});

Deno.test("a member that has not announced its release does not count as upgraded", () => {
  const releases = (isEnforced: boolean, ...levels: (string | undefined)[]) => {
    const peers = levels.map((level) => ({
      id: "b",
      kind: "hypercore",
      header: level && { tags: { [TAG.featureLevel]: level } },
    }));
    const enrolled = { isEnforced, everyone: [{ id: "a" }, { id: "b" }], isMember: () => true };
    return releasesOf(fake<ClusterSubsystem>({
      core: fake<ClusterSubsystem["core"]>({ nodes: () => [{ id: "a", isSelf: true }, ...peers] as never }),
      members: { enrolled } as never,
      durable: { hadPeers: true } as never,
    }));
  };
  for (const isEnforced of [true, false]) {
    assert.deepEqual(
      [releases(isEnforced), ...[undefined, "1", "2"].map((level) => releases(isEnforced, level))],
      ["unknown", "unknown", "mixed", "upgraded"],
    );
  }
});
