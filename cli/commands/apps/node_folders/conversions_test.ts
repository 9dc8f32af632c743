import assert from "node:assert/strict";
import { create, type MessageInitShape } from "@bufbuild/protobuf";
import { withFolderVolumes } from "../../../../agent/spec/folder_volumes.ts";
import { type Service, ServiceSchema } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { bindsOf, dataBinds, treesToProtect } from "./binds.ts";
import { type NodeView, planConversions, type Situation } from "./conversions.ts";

const COPIES = { copies: 2, hasBackup: false };

/** Returns a service with mounts in Compose's short syntax. */
function service(
  name: string,
  volumes: string[],
  fields: MessageInitShape<typeof ServiceSchema>["template"] = {},
): Service {
  const mounts = volumes.map((text) => text.split(":")).map(([source, target, mode]) => (
    {
      type: source.startsWith("/") ? "bind" : "volume",
      source,
      target,
      readOnly: mode === "ro",
      createSource: true,
    }
  ));
  return create(ServiceSchema, { name, template: { ...fields as object, mounts } });
}

/** Returns a node that has paths of these kinds, each optionally followed by its real path. All others are absent. */
function node(name: string, kinds: Record<string, string> = {}, users: NodeView["users"] = []): NodeView {
  const facts = new Map() as NodeView["facts"];
  facts.get = (path) => {
    const [kind, realPath = path] = (kinds[path] ?? "absent").split(" ");
    return { kind, realPath, refusal: "not allowed", sizeBytes: 0, networkMounts: {} };
  };
  return { node: name, nodeId: `id-${name}`, isCalled: name === "n1", facts, users };
}

function plan(
  services: Service[],
  { wanted = COPIES, ...given }: Partial<Situation> & { wanted?: typeof COPIES } = {},
) {
  const situation = {
    application: "shop",
    action: "Cannot",
    nodes: [node("n1")],
    missing: {},
    homes: [],
    isLocal: false,
    elsewhere: [],
    taken: new Set<string>(),
    ...given,
  };
  return planConversions(
    treesToProtect(dataBinds(bindsOf(services), situation.elsewhere), { services, wanted }),
    situation,
  );
}

/** Returns the mounts of the services afterwards. */
function mountsAfter(services: Service[], situation: Partial<Situation> = {}): string[][] {
  const places = plan(services, situation).flatMap(({ places }) => places);
  const after = services.map((each) => withFolderVolumes(each, places));
  assert.deepEqual(after.map((each) => withFolderVolumes(each, places)), after);
  return after.map(({ template }) =>
    template!.mounts.map(({ source, subpath, target }) =>
      `${source.replace(/--node$/, "")}${subpath && `/${subpath}`}:${target}`
    )
  );
}

Deno.test("nested and shared mounts, and links to them, become parts of one volume", () => {
  const services = [
    service("a", ["/srv/a/up:/up", "/srv/ab:/ab"]),
    service("b", ["/srv/a:/all:ro", "/link:/l", "/media:/m:ro"]),
  ];
  assert.deepEqual(mountsAfter(services, { nodes: [node("n1", { "/link": "folder /srv/a/up/x" })] }), [
    ["shop.srv.a/up:/up", "shop.srv.ab:/ab"],
    ["shop.srv.a:/all", "shop.srv.a/up/x:/l", "/media:/m"],
  ]);
});

Deno.test("what is left out within a folder stays visible, unless a mount covers it", () => {
  const services = [
    service("a", ["/srv/a:/a"]),
    service("b", ["/srv/a:/a", "own:/a/nfs"]),
    service("c", ["/srv/a/nfs/x:/x"]),
  ];
  assert.deepEqual(mountsAfter(services, { elsewhere: ["/srv/a/nfs"] }), [
    ["shop.srv.a:/a", "/srv/a/nfs:/a/nfs"],
    ["shop.srv.a:/a", "own:/a/nfs"],
    ["/srv/a/nfs/x:/x"],
  ]);
});

Deno.test("sockets and the paths of the system are no data, but a service's logs are", () => {
  const paths = [
    "/",
    "/run/a",
    "/var/log",
    "/tmp",
    "/etc/localtime",
    "/dev/shm/a",
    "/srv/a.sock",
    "/srv/pipe",
    "/var/log/nginx",
  ];
  const services = [service("a", paths.map((path, at) => `${path}:/${at}`))];
  assert.deepEqual(
    plan(services, { nodes: [node("n1", { "/srv/pipe": "other" })] }).map(({ path }) => path),
    ["/var/log/nginx"],
  );
});

Deno.test("the copies of one service protect the folders of its whole group", () => {
  const services = [
    service("db", ["rows:/rows", "/srv/a:/a"], { volumeCopies: 2 }),
    service("linked", ["/srv/a/in:/in:ro", "/srv/b:/b"]),
    service("alone", ["/srv/c:/c"]),
  ];
  assert.deepEqual(plan(services, { wanted: { copies: 0, hasBackup: false } }).map(({ path }) => path), [
    "/srv/a",
    "/srv/b",
  ]);
});

Deno.test("a folder is that of the node where it was used, or else has files", () => {
  const services = [service("a", ["/a:/a"])],
    full = { "/a": "folder" },
    home = (node: string) => ({ node, paths: ["/a"] });
  const rows: [Partial<Situation>, RegExp][] = [
    [{ nodes: [node("n1", full), node("n2", full)] }, /^n1$/],
    [{ nodes: [node("n1", full), node("n2", full)], homes: [home("n2")] }, /^n2$/],
    [{ nodes: [node("n1", { "/a": "empty" }), node("n2", full)] }, /^n2$/],
    [{ nodes: [node("n1"), node("n2", full)], isLocal: true }, /^n1$/],
    [{ nodes: [node("n1"), node("n2", full), node("n3", full)] }, /n2 and n3 each have files/],
    [
      { nodes: [node("n1", full)], homes: [home("n2")], missing: { n2: "away" } },
      /is on n2, which does not answer/,
    ],
    [{ missing: { n2: "away" } }, /may be on n2/],
    [{ homes: [home("n1"), home("n2")] }, /each have a folder \/a of their own.*--exclude-folder \/a/],
    [{ nodes: [node("n1", { "/a": "refused" })] }, /n1 cannot read \/a: not allowed/],
    [{ nodes: [node("n1", { "/a": "agent" })] }, /data directory/],
    [{
      nodes: [
        node("n1", full, [{
          path: "/a/b",
          readOnly: false,
          workload: "w",
          application: "blog",
          service: "web",
        }]),
      ],
    }, /blog\/web on n1 also writes/],
  ];
  for (const [situation, expected] of rows) {
    let result;
    try {
      result = plan(services, situation)[0].source.node;
    } catch (error) {
      result = (error as Error).message;
    }
    assert.match(result, expected);
  }
});

Deno.test("a volume that an interrupted deployment has left is never used", () => {
  const services = [service("a", ["/a:/a"])], [{ volume }] = plan(services);
  assert.equal(plan(services, { taken: new Set([volume]) })[0].volume, `${volume}2`);
});
