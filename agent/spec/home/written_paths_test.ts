import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type Service, ServiceSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { writtenPaths } from "./written_paths.ts";

const volume = "shop.srv.shop--node";
const DB = "db:/var/lib/postgresql/data";

/** Each mount is `SUBPATH:TARGET`, perhaps with `:ro`. */
function service(
  mounts: string[],
  { imageRef = "app", env = [], ...fields }: {
    imageRef?: string;
    env?: string[];
    replicas?: number;
    isDisabled?: boolean;
  } = {},
): Service {
  const parsed = mounts.map((mount) => mount.split(":")).map(([subpath, target, mode]) => (
    { type: "volume" as const, source: volume, subpath, target, readOnly: mode === "ro" }
  ));
  return create(ServiceSchema, { ...fields, template: { imageRef, env, mounts: parsed } });
}

function databasesOf(...services: Service[]): string[] {
  return writtenPaths(services, { volume }).databases;
}

Deno.test("a directory to which only a database writes is exempt", () => {
  const services = [service([DB]), service(["db.old:/old", "db:/dump:ro", ":/app:ro"])];
  assert.deepEqual(writtenPaths(services, { volume }), { databases: ["/db"], others: ["/db.old"] });
});

Deno.test("the project's root is never exempt", () => {
  assert.deepEqual(writtenPaths([service([":/var/lib/mysql"])], { volume }), {
    databases: [],
    others: ["/"],
  });
});

Deno.test("a directory that has another writer is not exempt", () => {
  for (const mount of [":/app", "db:/data", "db/dumps:/dumps", DB]) {
    assert.deepEqual(databasesOf(service([DB]), service([mount])), [], mount);
  }
  assert.deepEqual(databasesOf(service([DB]), service([":/app"], { isDisabled: true })), []);
  assert.deepEqual(databasesOf(service([DB, ":/project"])), []);
  assert.deepEqual(databasesOf(service([DB], { replicas: 2 })), []);
  assert.deepEqual(writtenPaths([service([DB])], { volume, foreign: ["/"] }).databases, []);
});

Deno.test("an ambiguous target is exempt only with the image of its database", () => {
  const env = ["PGDATA=/data/pg"];
  assert.deepEqual(databasesOf(service(["db:/data/db"])), []);
  assert.deepEqual(databasesOf(service(["db:/data/db"], { imageRef: "mongo:8" })), ["/db"]);
  assert.deepEqual(databasesOf(service(["db:/data"], { imageRef: "redis", env })), []);
  assert.deepEqual(databasesOf(service(["db:/data"], { imageRef: "postgres", env })), ["/db"]);
});
