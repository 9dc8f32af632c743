import assert from "node:assert/strict";
import { create } from "@bufbuild/protobuf";
import { type ServiceRelease, ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { statefulSets } from "./stateful_sets.ts";

function release(
  name: string,
  imageRef: string,
  { volumes = [name], imageDigest = "", replicaIds = [name], stopFirst = false } = {},
): ServiceRelease {
  const mounts = volumes.map((source) => ({ type: "volume" as const, source }));
  const service = { name, stopFirst, template: { imageRef, imageDigest, mounts } };
  return create(ServiceReleaseSchema, { service, replicaIds });
}

/** Returns each set as text, such as `a+b c`. */
function setsOf(releases: ServiceRelease[], { isDeclared = false } = {}): string[] {
  return statefulSets(releases, () => isDeclared)
    .map((members) => members.map((member) => member.map(({ id }) => id).join("+")).join(" "));
}

Deno.test("a stateful set has the services with data whose images differ only in version", () => {
  const releases = [
    release("a", "host:5000/etcd"),
    release("b", "host:5000/etcd:3"),
    release("c", "host:5000/etcd:4@sha256:00"),
    release("client", "host:5000/etcd", { volumes: [] }),
    release("db", "host:5000/postgres"),
    release("x", "built/x", { imageDigest: "sha256:11" }),
    release("y", "built/y", { imageDigest: "sha256:11" }),
  ];
  assert.deepEqual(setsOf(releases), ["a b c", "x y"]);
});

Deno.test("services that share volumes, also through others, are one member", () => {
  const group = [
    release("a", "etcd"),
    release("b", "etcd"),
    release("backup", "tar", { volumes: ["a", "b"] }),
  ];
  assert.deepEqual(setsOf(group), []);
  assert.deepEqual(setsOf([...group, release("c", "etcd")]), ["a+b c"]);
});

Deno.test("replicas are members if only their image gives them volumes, unless they stop first", () => {
  const sets = (options: object) =>
    setsOf([release("a", "redis", { replicaIds: ["1", "2"], ...options })], { isDeclared: true });
  assert.deepEqual([{ volumes: [] }, { volumes: [], stopFirst: true }, {}].map(sets), [["1 2"], [], []]);
});
