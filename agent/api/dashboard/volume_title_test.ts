/// <reference lib="deno.ns" />
import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { VolumeSchema } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { withVolumeTitles } from "./volume_title.ts";

const VOLUMES = new Map([
  { name: "shop.db..data--1", workload: "shop/db.1", target: "/data" },
  { name: "shop.db..data--2", workload: "shop/db.2", target: "/data" },
  { name: "shop.db..data--1.20260101-120000", workload: "shop/db.1", target: "/data" },
  { name: "shop.srv--node", folder: "/srv" },
].map((volume) => [volume.name, create(VolumeSchema, volume)]));

Deno.test("a text names volumes by their paths, unless the user needs the name", () => {
  const shown = (text: string) => withVolumeTitles(text, VOLUMES);
  assert.equal(
    shown("shop.db..data--1, shop.db..data--2 and shop.srv--node:/a."),
    "/data of shop/db, /data of shop/db.2 and /srv/a.",
  );
  assert.equal(
    shown('run "hypercore backup acknowledge shop.srv--node shop.db..data--1" for shop.db..data--1'),
    'run "hypercore backup acknowledge /srv shop.db..data--1" for /data of shop/db',
  );
  for (
    const text of ["kept in shop.db..data--1.20260101-120000", "shop.example.org", "shop.db..data--1:/a"]
  ) {
    assert.equal(shown(text), text);
  }
});
