import assert from "node:assert/strict";
import {
  anonymousName,
  isAnonymous,
  namePart,
  nodeVolumeName,
  projectVolumeName,
  serviceVolumeName,
  slotId,
  slotOfVolume,
  slotVolumeName,
} from "./generated_names.ts";
import {
  divergedFrom,
  divergedName,
  endsWithTime,
  isVolumeName,
  nameWithTime,
  ownerByName,
} from "./names.ts";

const DB = { application: "shop", service: "db" };
const NODE_ID = "0123abcd-0000-8000-8000-000000000000";
const LONG = "x".repeat(62);

Deno.test("a generated name says whose volume it is, and for which path", () => {
  const names = {
    "shop.db..app.node_modules": serviceVolumeName(DB, "/app/node_modules"),
    "shop.db..var.lib.mysql--1": slotVolumeName(slotId({ ...DB, slot: 1 }), "/var/lib/mysql"),
    "shop.db..my_20data--0123abcd": slotVolumeName(slotId({ ...DB, slot: NODE_ID }), "/my data"),
    "0123456789ab.data--anonymous": anonymousName("0123456789ab", "/data"),
    "shop.nginx.conf__d": projectVolumeName("shop", "nginx/conf.d"),
    "shop.project--folder": projectVolumeName("shop", ""),
    "shop.srv.db--node": nodeVolumeName("shop", { path: "/srv/db", count: 1 }),
  };
  assert.deepEqual(Object.values(names), Object.keys(names));
});

Deno.test("no two short texts become the same part of a name", () => {
  let texts = [""];
  for (let length = 0; length < 5; length++) {
    texts = ["", ...texts.flatMap((text) => Array.from("_.-25DF%", (character) => text + character))];
  }
  const parts = texts.map(namePart);
  assert.equal(new Set(parts).size, texts.length);
  assert.deepEqual(parts.filter((part) => /--|[^\w-]/.test(part)), []);
});

Deno.test("different mounts never share a volume, however long or alike their names are", () => {
  const paths = [
    ..."a a/b a.b a-b a_b a__b a- a--1 a--node db/a db..a ä ö project--folder a-20260101-120000".split(" "),
    `${LONG}/${LONG}/1`,
    `${LONG}/${LONG}/2`,
  ];
  const seen = new Set<string>();
  for (const application of ["shop", "shop-db", `${LONG}1`, `${LONG}2`]) {
    const check = (name: string, slot?: string) => {
      assert(!seen.has(name) && isVolumeName(name) && !endsWithTime(name), name);
      seen.add(name);
      assert.deepEqual([ownerByName(name), slotOfVolume(name)], [application, slot]);
      assert.equal(divergedFrom(divergedName(name, 0)), name);
    };
    for (const path of ["", "..", "../a", ...paths]) check(projectVolumeName(application, path));
    for (const path of paths.map((each) => `/${each}`)) {
      for (const count of [1, 2]) check(nodeVolumeName(application, { path, count }));
      for (const service of ["db", "db.1", "db..a", "db--1", `${LONG}1`, `${LONG}2`]) {
        check(serviceVolumeName({ application, service }, path));
        const slots = [1, 11, NODE_ID].map((slot) => slotId({ application, service, slot }));
        for (const slot of slots) check(slotVolumeName(slot, path), slot);
      }
    }
  }
});

Deno.test("a copy with a longer name belongs to no replica or workload", () => {
  for (const name of [slotVolumeName("shop.db/1", "/data"), anonymousName("0123456789ab", "/data")]) {
    for (const copy of [`${name}-old`, `${name}_old`, `${name}.bak`, nameWithTime(name, 0)]) {
      assert.deepEqual([slotOfVolume(copy), isAnonymous(copy)], [undefined, false]);
    }
  }
});
