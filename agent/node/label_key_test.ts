import assert from "node:assert/strict";
import { removeAll } from "../../runtime/lib/files.ts";
import { checkDataFormat, markDataFormat, readDataFormat } from "./data_format.ts";
import { LABEL_KEY_FILE, LabelKey } from "./label_key.ts";

const LABELS = { dsn: "password=märker" };

async function newDataDir() {
  const path = await Deno.makeTempDir();
  await markDataFormat(path);
  return { path, open: () => LabelKey.open(path), [Symbol.asyncDispose]: () => removeAll(path) };
}

Deno.test("a node raises its data format before it encrypts the first labels", async () => {
  await using dir = await newDataDir();
  const key = await dir.open();
  await key.prepare({});
  assert.deepEqual([key.seal(LABELS), await readDataFormat(dir.path)], [undefined, "3"]);
  await Promise.all([key.prepare(LABELS), markDataFormat(dir.path, 4)]);
  await assert.rejects(checkDataFormat(dir.path, { oldest: 3, newest: 4 }), /it has format 5/);
  assert.equal((await Deno.stat(`${dir.path}/${LABEL_KEY_FILE}`)).mode! & 0o777, 0o600);
  const restarted = await dir.open();
  for (const each of [key, restarted]) assert.deepEqual(restarted.unseal(each.seal(LABELS)!), LABELS);
});

Deno.test("a lost or damaged key is an error that names its file", async () => {
  await using dir = await newDataDir();
  const key = await dir.open();
  await key.prepare(LABELS);
  const sealed = key.seal(LABELS)!;
  await Deno.remove(`${dir.path}/${LABEL_KEY_FILE}`);
  const lost = await dir.open();
  assert.throws(() => lost.unseal(sealed), /labels\.key": the file is missing/);
  await lost.prepare(LABELS);
  assert.throws(() => lost.unseal(sealed), /labels\.key".*restore that file/);
  await Deno.writeTextFile(`${dir.path}/${LABEL_KEY_FILE}`, "");
  await assert.rejects(dir.open(), /labels\.key": the file is damaged/);
});
