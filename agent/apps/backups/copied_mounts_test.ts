import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { AppFoldersSchema, ServiceReleaseSchema } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type CopiedMount, copiedMounts, type Mounting } from "./copied_mounts.ts";

/** Returns an application with one service. A mount is `VOLUME[/SUBPATH]:TARGET[:ro]`. */
function application(
  name: string,
  lines: string[],
  { directories = {}, declared = [] }: {
    directories?: MessageInitShape<typeof AppFoldersSchema>;
    declared?: string[];
  } = {},
): Mounting {
  const mounts = lines.map((line) => {
    const [place, target, mode] = line.split(":");
    const [source, ...rest] = place.split("/");
    return { type: "volume" as const, source, subpath: rest.join("/"), target, readOnly: mode === "ro" };
  });
  return {
    name,
    releases: [create(ServiceReleaseSchema, { service: { name: "web", template: { mounts } } })],
    directories: create(AppFoldersSchema, directories),
    volumes: [...new Set(mounts.map(({ source }) => source)), ...declared],
  };
}

function managed(name: string, lines: string[]) {
  const volume = `${name}.srv.${name}--node`, folder = `/srv/${name}`;
  const home = { folder, readPaths: ["compose.yaml", "config/app.env"] };
  return application(name, lines.map((line) => line.replace(/^\./, volume)), {
    directories: { volumes: [{ volume, path: folder }], home },
  });
}

function plan(source: Mounting, target: Mounting, backedUp = source.volumes) {
  const { copied, left } = copiedMounts(source, { target, backedUp });
  const text = ({ volume, subpath }: CopiedMount["source"]) =>
    [volume.replace(/\.srv.*/, ""), subpath].filter(Boolean).join("/");
  return { copied: copied.map(({ source, target }) => `${text(source)} > ${text(target)}`), left };
}

Deno.test("volumes are paired by their service and path, also those that an image declares", () => {
  const source = application("prod", ["prod_db:/db", "prod_new:/new"], { declared: ["prod.web..cache--1"] });
  const target = application("test", ["test_other:/db", "test_new:/new", "test_own:/own"], {
    declared: ["test.web..cache--1"],
  });
  assert.deepEqual(plan(source, target, ["prod_db", "prod.web..cache--1"]), {
    copied: ["prod_db > test_other", "prod.web..cache--1 > test.web..cache--1"],
    left: ["web:/new", "web:/own"],
  });
});

Deno.test("of a named volume, only the mounted subpath is copied", () => {
  const source = application("prod", ["prod_all/live/:/db", "prod_all/keys:/run/secrets"]);
  const target = application("test", ["test_all/./trial:/db"]);
  assert.deepEqual(plan(source, target), { copied: ["prod_all/live > test_all/trial"], left: [] });
});

Deno.test("a volume that the source or a third has is never replaced", () => {
  const source = application("prod", ["test_shared:/a", "prod_b:/b"]);
  const target = application("test", ["test_shared:/a", "third_b:/b"]);
  assert.deepEqual(plan(source, target), { copied: [], left: ["web:/a", "web:/b"] });
});

Deno.test("of a managed directory, only what services write is copied, and never the project's files", () => {
  const lines = [
    ".:/app",
    "./data/db:/db",
    "./data:/data",
    "./config:/config",
    "./static:/static:ro",
    "./keys:/run/secrets",
  ];
  assert.deepEqual(plan(managed("prod", lines), managed("test", lines)), {
    copied: ["prod/data > test/data"],
    left: ["web:/app", "web:/config"],
  });
});

Deno.test("a managed directory fills the volumes of an application that was deployed from elsewhere", () => {
  const origins = [{ volume: "test.project--folder", kind: "project" as const, path: "." }];
  const target = application("test", ["test.data:/db", "test.project--folder:/app"], {
    directories: { origins },
  });
  assert.deepEqual(plan(managed("prod", ["./data/db:/db", "./src:/app"]), target), {
    copied: ["prod/data/db > test.data"],
    left: ["web:/app"],
  });
});

Deno.test("a directory that was sent with a variable file in it is not copied", () => {
  const seeded = (name: string) => {
    const origins = ["config", "data"].map((path) => ({
      volume: `${name}.${path}`,
      kind: "project" as const,
      path: `./${path}`,
    }));
    const mounts = [`${name}.config:/config`, `${name}.data:/data`];
    return { ...application(name, mounts, { directories: { origins } }), projectFiles: ["config/app.env"] };
  };
  assert.deepEqual(plan(seeded("prod"), seeded("test")), {
    copied: ["prod.data > test.data"],
    left: ["web:/config"],
  });
});
