import assert from "node:assert/strict";
import { slotId } from "../../../../runtime/volumes/generated_names.ts";
import { readFiles } from "../../../compose/testing.ts";
import { hostnamesOf, type MigrationSource, moveProblem, volumeCopies, volumesLeft } from "./choices.ts";
import type { DockerContainer, DockerVolume } from "../../apps/docker_engine/engine.ts";
import { leftMountProblem } from "./left_mounts.ts";
import { projectsNamed, projectsOf } from "../../apps/docker_engine/project.ts";
import { dockerContainer, dockerVolume } from "../../apps/docker_engine/testing.ts";

const [DATA, ONE, TWO] = [
  dockerVolume("shop_data", { project: "shop" }),
  dockerVolume("1"),
  dockerVolume("2"),
];

/** `db` has the keys of that service besides its image. */
async function moveOf(
  db: string,
  { containers = [], volumes = [DATA, ONE, TWO], data = "" }: {
    containers?: DockerContainer[];
    volumes?: DockerVolume[];
    data?: string;
  },
): Promise<MigrationSource> {
  const text = `services: {db: {image: db, ${db}}}\nvolumes: {data: {${data}}}`;
  const { application } = await readFiles({ "compose.yaml": text }), docker = { containers, volumes };
  return { application, docker, project: projectsOf(docker)[0] };
}

function pairsOf(move: MigrationSource): string[] {
  return volumeCopies(move).map(({ source, volume }) => `${source.Name.slice(0, 9)} ${volume}`);
}

function problemOf(move: MigrationSource): string {
  return moveProblem(move, volumeCopies(move)) ?? "";
}

Deno.test("named volumes are found by their names, and others by their paths", async () => {
  const containers = [dockerContainer("shop-db-1", { "/old": DATA, "/cache/": ONE, "/declared": TWO })];
  assert.deepEqual(pairsOf(await moveOf('volumes: ["data:/new", /cache]', { containers })), [
    "shop_data shop_data",
    "111111111 shop.db..cache",
    "222222222 shop.db..declared--1",
  ]);
});

Deno.test("a port that would hide its visitors behind the HTTP proxy is refused", async () => {
  const move = await moveOf("ports: [{ published: 8080, target: 80, app_protocol: http }]", {});
  assert.match(problemOf(move), /port 8080 .* db sees every visitor .*; remove app_protocol/);
  assert.equal(problemOf(await moveOf("ports: [{ published: 8080, target: 80 }]", {})), "");
});

Deno.test("a volume that the file has named since gets the data at its path", async () => {
  const containers = [dockerContainer("shop-db-1", { "/data": ONE })];
  assert.deepEqual(pairsOf(await moveOf('volumes: ["data:/data"]', { containers, volumes: [ONE] })), [
    "111111111 shop_data",
  ]);
});

Deno.test("a volume whose path has become a directory is reported as left", async () => {
  const move = await moveOf('volumes: ["./data:/data"]', {
    containers: [dockerContainer("shop-db-1", { "/data": DATA })],
  });
  assert.deepEqual(volumesLeft(move, volumeCopies(move)), ["shop_data"]);
});

Deno.test("each replica takes the volumes and the host name of one container", async () => {
  const containers = [
    dockerContainer("shop-db-7", { "/a": TWO }),
    dockerContainer("shop-db-3", { "/a": ONE }),
  ];
  const move = await moveOf("scale: 2", { containers }),
    slot = (slot: number) => slotId({ application: "shop", service: "db", slot });
  assert.deepEqual(pairsOf(move), ["111111111 shop.db..a--1", "222222222 shop.db..a--2"]);
  assert.deepEqual(hostnamesOf(move), { [slot(1)]: "3".repeat(12), [slot(2)]: "7".repeat(12) });
  assert.equal(problemOf(move), "");
  assert.deepEqual(hostnamesOf(await moveOf("hostname: db", { containers })), {});
  assert.match(problemOf(await moveOf("", { containers })), /give the service 2 replicas/);
  assert.match(
    problemOf(await moveOf("scale: 2, volumes: [/a]", { containers })),
    /would share.*--scale db=1/,
  );
});

Deno.test("a volume with a driver or with options is refused", async () => {
  for (
    const [fields, pattern] of [
      [{ Driver: "rclone" }, /the driver rclone/],
      [{ Options: { type: "nfs" } }, /driver options/],
    ] as const
  ) {
    const volumes = [DATA, dockerVolume("data", fields)];
    assert.match(
      problemOf(await moveOf('volumes: ["data:/a"]', { volumes, data: "external: true" })),
      pattern,
    );
  }
});

Deno.test("a running container that nothing would replace is refused", async () => {
  const other = dockerContainer("shop-admin-1");
  assert.match(
    problemOf(await moveOf("", { containers: [other] })),
    /add the -f or --profile that defines it, or run "docker stop shop-admin-1"/,
  );
  other.Config.Labels!["com.docker.compose.oneoff"] = "True";
  assert.match(problemOf(await moveOf("", { containers: [other] })), /still running a one-off command/);
  other.State.Running = false;
  assert.equal(problemOf(await moveOf("", { containers: [other] })), "");
});

Deno.test("of projects with like names, the one from this directory counts", () => {
  const projects = projectsOf({
    containers: [dockerContainer("my_shop-db-1")],
    volumes: [dockerVolume("a", { project: "my-shop" })],
  });
  const found = (directory: string) =>
    projectsNamed("my-shop", { projects, folders: [directory] }).map(({ name }) => name);
  assert.deepEqual([found("/srv/my_shop"), found("/elsewhere")], [["my_shop"], ["my-shop", "my_shop"]]);
});

Deno.test("a mount of a container that the files lack or have changed is refused", async () => {
  const bound = dockerVolume("shop_bound", { Options: { type: "none", o: "bind", device: "/srv/rows" } });
  const rows: [source: string | DockerVolume, target: string, volumes: string, problem: RegExp][] = [
    [DATA, "/data", "data:/data", /^$/],
    [DATA, "/data", "", /has the volume shop_data at \/data, .* mount nothing; .*--renew-anon-volumes db"/],
    [DATA, "/data", "/srv/rows:/data", /mount \/srv\/rows; .*--force-recreate db"/],
    [DATA, "/old", "data:/data", /at \/old/],
    [DATA, "/data", "{type: volume, source: data, target: /data, volume: {subpath: a}}", /shop_data\/a/],
    [DATA, "/data", "/data", /^$/],
    [ONE, "/data", "", /^$/],
    [ONE, "/data", "data:/data", /has the volume 1{12}… .* mount shop_data/],
    [ONE, "/undeclared", "", /mount nothing/],
    ["/srv/rows", "/data/", "/srv/rows/:/data", /^$/],
    ["/srv/rows", "/data", "", /has \/srv\/rows at/],
    ["/srv/rows", "/data", "/data", /mount an anonymous volume/],
    ["/srv/rows", "/data", "/srv/other:/data", /mount \/srv\/other/],
    ["/srv/shop/rows", "/data", "/srv/renamed/rows:/data", /^$/],
    [bound, "/data", "/srv/rows:/data", /^$/],
    ["/var/run/docker.sock", "/var/run/docker.sock", "", /^$/],
  ];
  const images = [{ Id: "sha256:1", Config: { Volumes: { "/data/": {} } } }];
  for (const [source, target, volumes, problem] of rows) {
    const isPath = typeof source === "string";
    const container = dockerContainer("shop-db-1", isPath ? {} : { [target]: source });
    if (isPath) container.Mounts.push({ Type: "bind", Source: source, Destination: target, RW: true });
    const move = await moveOf(`volumes: [${volumes}]`, {
      containers: [container],
      volumes: [DATA, ONE, bound],
    });
    assert.match(leftMountProblem({ ...move, images, folder: "/srv/renamed" }) ?? "", problem);
  }
});
