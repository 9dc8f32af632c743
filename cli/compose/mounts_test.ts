import assert from "node:assert/strict";
import { pinnedDirectories } from "../../agent/spec/directories.ts";
import { errorOf, readFiles, type TestFiles } from "./testing.ts";
import { parseSpawn } from "../../agent/spec/mod.ts";

/** Returns a service with these volumes. */
const withVolumes = (...volumes: string[]) =>
  `services: {web: {image: x, volumes: ${JSON.stringify(volumes)}}}`;

async function mountsOf(files: TestFiles) {
  const { application, noteTexts: notes, copies } = await readFiles(files);
  const { mounts, files: contents, devices } = application.services[0].template;
  return {
    application,
    notes: notes.filter((note) => /\.volumes|: volumes|no file/.test(note)),
    seeded: copies.mounts.flatMap(({ seeded }) => seeded?.label ?? []),
    mounts: mounts.map(({ type, source, target }) => `${type} ${source} ${target}`),
    contents: contents.map(({ target, mode, isDirectory }) => [target, mode.toString(8), isDirectory]),
    devices,
  };
}

Deno.test("files and directories that a service only reads are sent with the application", async () => {
  const files = {
    "compose.yaml": withVolumes("./nginx.conf:/etc/nginx/nginx.conf:ro", "./html:/html:ro"),
    "nginx.conf": "events {}",
    "html/index.html": "hello",
    "html/css/a.css": "",
  };
  const { application, mounts, contents, notes } = await mountsOf(files);
  assert.deepEqual(contents, [["/etc/nginx/nginx.conf", "644", false], ["/html", "755", true]]);
  assert.deepEqual([mounts, notes.length], [[], 0]);
  const [text, archive] = application.contents;
  assert.equal(new TextDecoder().decode(text.data), "events {}");
  assert.equal(application.services[0].template.files[0].record, `content/shop/${text.digest}`);
  // The archive depends only on the files, so that the same ones cause no update.
  const again = await mountsOf(files);
  assert.equal(again.application.contents[1].digest, archive.digest);
});

Deno.test("directories that a service writes become volumes with their files", async () => {
  const { mounts, seeded } = await mountsOf({
    "compose.yaml": withVolumes("./data/db:/db", "./new:/new", "../up:/up", "/cache", "/cache"),
    "data/db/rows": "1",
  });
  assert.deepEqual(seeded, ["./data/db"]);
  assert.deepEqual(mounts, [
    "volume shop.data.db /db",
    "volume shop.new /new",
    "volume shop.parent--folder.up /up",
    "volume shop.web..cache /cache",
  ]);
});

Deno.test("a service that only reads a directory sees what another one writes to it", async () => {
  const { application } = await readFiles({
    "compose.yaml": `
services:
  nginx: {image: x, volumes: ["./certs:/certs:ro", "site:/site:ro", "./html:/html:ro"]}
  certbot: {image: x, volumes: ["./certs/:/etc/letsencrypt", "site:/site"]}
volumes: {site: {driver_opts: {type: none, o: bind, device: ./site}}}
`,
    "certs/a.pem": "",
    "site/index.html": "",
    "html/a.html": "",
  });
  const sources = application.services.map(({ template }) => template.mounts.map(({ source }) => source));
  assert.deepEqual(sources, [["shop.certs", "shop.site"], ["shop.certs", "shop.site"]]);
  assert.equal(application.services[0].template.files.length, 1);
});

Deno.test("a service without an active profile does not turn a directory into a volume", async () => {
  const { application } = await readFiles({
    "compose.yaml": `
services:
  nginx: {image: x, volumes: ["./html:/html:ro"]}
  builder: {image: x, profiles: [dev], volumes: ["./html:/out", {type: volume, source: x, target: /x, volume: {subpath: a}}]}
`,
    "html/a.html": "",
  });
  assert.deepEqual(application.services[0].template.files.length, 1);
});

Deno.test("what lies in or around a written directory is a part of the same volume", async () => {
  const { application } = await mountsOf({
    "compose.yaml": withVolumes(
      "./app:/a",
      "./app/logs:/b:ro",
      "./app/key:/c:ro",
      "./site:/d:ro",
      "./site/new:/e",
      "./apple:/f:ro",
    ),
    ...{ "app/logs/a": "", "app/key": "", "site/a": "", "apple/a": "" },
  });
  assert.deepEqual(
    application.services[0].template.mounts.map(({ source, subpath }) => `${source}/${subpath}`),
    ["shop.app/", "shop.app/logs", "shop.app/key", "shop.site/", "shop.site/new"],
  );
});

Deno.test("external volumes keep their names, and are not the application's own", async () => {
  const { application, mounts } = await mountsOf({
    "compose.yaml": `
services: {db: {image: x, volumes: ["own:/a", "shop_old:/b", "old:/c"]}}
volumes: {own: , shop_old: {external: true}, old: {external: {name: data}}}
`,
  });
  assert.deepEqual(mounts, ["volume shop_own /a", "volume shop_old /b", "volume data /c"]);
  assert.deepEqual(application.services[0].externalVolumes, ["shop_old", "data"]);
});

Deno.test("directories of the same name beside different files become different volumes", async () => {
  const service = (name: string) => `services: {${name}: {image: x, volumes: ["./data:/data"]}}`;
  const { application, copies, folder } = await readFiles({
    "compose.yaml": "include: [one/compose.yaml, two/compose.yaml]",
    "one/compose.yaml": service("one"),
    "one/data/rows": "1",
    "two/compose.yaml": service("two"),
    "two/data/rows": "2",
  });
  const volumes = application.services.map(({ template }) => template.mounts[0].source);
  assert.deepEqual(volumes, ["shop.one.data", "shop.two.data"]);
  assert.deepEqual(copies.mounts.map(({ seeded }) => seeded?.path), [
    `${folder}/one/data`,
    `${folder}/two/data`,
  ]);
});

Deno.test("other absolute paths are those of the node", async () => {
  const { mounts, devices } = await mountsOf({
    "compose.yaml": withVolumes("/srv/media:/media", "/dev/dri:/dev/dri", "/dev/urandom:/dev/random"),
  });
  assert.deepEqual(
    [mounts, devices],
    [["bind /srv/media /media", "bind /dev/urandom /dev/random"], ["/dev/dri:/dev/dri"]],
  );
  assert.match(
    await errorOf(withVolumes("/run/containerd/containerd.sock:/c.sock:ro")),
    /volumes\[0\]: with the socket \/run\/containerd\/containerd\.sock the service would control its node/,
  );
  const socket = await mountsOf({ "compose.yaml": withVolumes("/var/run/docker.sock:/tmp/docker.sock") });
  assert.match(socket.mounts.join(), /^docker-socket +\/tmp\/docker\.sock/);
  assert.match(socket.notes.join(), /Docker's socket is read-only/);
  const missing = await mountsOf({ "compose.yaml": withVolumes("./a.conf:/a.conf") });
  assert.match(missing.notes.join(), /there is no file "\.\/a\.conf", so web gets an empty directory/);
});

Deno.test("the options of mounts reach the request, and the system's paths pin nothing", async () => {
  const { application: { services: [{ template }] } } = await readFiles({
    "compose.yaml": `
services:
  web:
    image: x
    volumes:
      - /:/host:z,rslave
      - /lib/modules:/lib/modules
      - /run/php.sock:/php.sock:ro
      - {type: bind, source: /sys, target: /sys, bind: {create_host_path: false}}
      - {type: volume, source: data, target: /part, volume: {subpath: ./a/b/, nocopy: true}}
      - {type: tmpfs, target: /long, tmpfs: {mode: 0750}}
      - memory:/memory
    tmpfs: /run:exec,uid=5,ro
volumes: {data: , memory: {driver_opts: {type: tmpfs, device: tmpfs, o: "size=1m,gid=5"}}}`,
  });
  assert.partialDeepStrictEqual(template.mounts, [
    { source: "/", propagation: "rslave" },
    { source: "/lib/modules", createSource: true },
    { source: "/run/php.sock", createSource: false },
    { target: "/sys", createSource: false },
    { source: "shop_data", subpath: "a/b", noCopy: true },
    { target: "/long", tmpfsOptions: ["mode=750"] },
    { type: "tmpfs", sizeBytes: 1n << 20n, tmpfsOptions: ["exec", "gid=5"] },
    { target: "/run", readOnly: true, tmpfsOptions: ["exec", "uid=5"] },
  ]);
  assert.deepEqual(pinnedDirectories(template), []);
  assert.match(
    await errorOf("services: {a: {image: x, tmpfs: '/a:rbind'}}"),
    /"rbind" is not a tmpfs option/,
  );
  assert.match(
    await errorOf("services: {a: {image: x, runtime: vm, volumes: ['/proc:/a']}}"),
    /a microVM has its own kernel/,
  );
});

Deno.test("a file that one replica can write is in a volume, which its readers share", async () => {
  const { application: { services }, noteTexts: notes } = await readFiles({
    "compose.yaml": `services:
      writer: {image: x, volumes: ["./db:/db"]}
      reader: {image: x, volumes: ["./db:/db:ro"]}
      many: {image: x, scale: 2, volumes: ["./db:/db"]}`,
    db: "1",
  });
  const parts = services.map(({ template }) =>
    template.mounts.map(({ source, subpath }) => `${source}/${subpath}`)
  );
  assert.deepEqual(parts, [["shop.db/db"], ["shop.db/db"], []]);
  assert.match(notes.join("\n"), /each replica of many as a read-only copy/);
  const template = services[0].template;
  template.files[0].record = "secret/key";
  assert.throws(
    () => parseSpawn(template, { reservedPorts: new Set(), nodeName: "", isService: true }),
    /listed twice/,
  );
});

Deno.test("volumes_from gives a service the mounts of others, which start before it", async () => {
  const { application: { services: [last] }, mounts } = await mountsOf({
    "compose.yaml": `services:
      last: {image: x, volumes_from: ["middle:ro"], volumes: [/b]}
      middle: {image: x, volumes_from: [first]}
      first: {image: x, volumes: [/a, /b]}`,
  });
  assert.deepEqual(mounts, ["volume shop.last..b /b", "volume shop.first..a /a"]);
  assert.deepEqual([last.template.mounts[1].readOnly, last.dependsOn[0].service], [true, "middle"]);
  assert.deepEqual(last.volumesFrom, ["middle", "first"]);
  assert.match(await errorOf("services: {a: {image: x, volumes_from: [a]}}"), /wait for each other/);
});

Deno.test("a tmpfs volume that services share is one volume in memory", async () => {
  for (const mounts of ["volumes: [keys:/keys]", "volumes_from: [a]"]) {
    const { application } = await readFiles({
      "compose.yaml": `services: {a: {image: x, volumes: [keys:/keys]}, b: {image: x, ${mounts}}}
volumes: {keys: {driver_opts: {type: tmpfs, device: tmpfs, o: "size=1m,uid=82"}}}`,
    });
    const mount = { type: "volume", source: "shop_keys", tmpfsOptions: ["exec", "uid=82", "size=1048576"] };
    assert.partialDeepStrictEqual(application.services.map(({ template }) => template.mounts), [
      [mount],
      [mount],
    ]);
  }
});

Deno.test("max_replicas_per_node applies to a service without directories", async () => {
  const file = (max: string) =>
    `services: {a: {image: x, deploy: {placement: {max_replicas_per_node: ${max}}}}}`;
  const { application } = await readFiles({ "compose.yaml": file("2") });
  assert.equal(application.services[0].template.maxPerNode, 2);
  assert.match(await errorOf(file("many")), /"many" is not a whole number/);
});

Deno.test("secrets and configs are files with contents of files, variables or the cluster", async () => {
  const { application } = await readFiles({
    "compose.yaml": `
services:
  web:
    image: x
    secrets: [password, {source: token, target: /token, uid: "5", mode: 0440}, stored]
    configs: [{source: site, target: /etc/site}]
secrets:
  password: {file: password.txt}
  token: {environment: TOKEN}
  stored: {external: true, name: shop-key}
configs:
  site: {content: "port=$PORT"}
`,
    "password.txt": "secret",
    ".env": "TOKEN=t\nPORT=80",
  });
  const contents = new Map(
    application.contents.map(({ digest, data }) => [digest, new TextDecoder().decode(data)]),
  );
  assert.deepEqual(
    application.services[0].template.files.map(({ record, target, uid, mode }) => [
      contents.get(record.replace("content/shop/", "")) ?? record,
      target,
      uid,
      mode.toString(8),
    ]),
    [
      ["secret", "/run/secrets/password", 0, "644"],
      ["t", "/token", 5, "440"],
      ["secret/shop-key", "/run/secrets/stored", 0, "0"],
      ["port=80", "/etc/site", 0, "444"],
    ],
  );
  assert.match(
    await errorOf("services: {a: {image: x, secrets: [s]}}\nsecrets: {s: {file: no}}"),
    /^compose\.yaml:2:15: secrets\.s\.file: Cannot read "no": there is no such file$/,
  );
});

Deno.test("a node's directories are pinned for writers and readers, unless they are shared", async () => {
  const { application, noteTexts: notes } = await readFiles({
    "compose.yaml": `services:
      db: {image: x, volumes: ["/srv/db:/data"], deploy: {update_config: {order: start-first}}}
      backup: {image: x, volumes: ["/srv/db/dumps:/dumps:ro", "/srv/www:/www:ro", "/mnt/nfs:/nfs:ro"]}
      web: {image: x, volumes: ["/mnt/nfs:/nfs"], x-hypercore: {shared_folders: [/mnt/nfs/]}}
      ring: {image: x, volumes: ["/srv/ring:/data"], deploy: {placement: {max_replicas_per_node: 1}}}`,
  });
  const templates = application.services.map(({ template }) => template);
  assert.deepEqual(templates.map(pinnedDirectories), [["/srv/db"], ["/srv/db/dumps"], [], ["/srv/ring"]]);
  assert.deepEqual(templates.map(({ onePerNode }) => onePerNode), [false, false, false, true]);
  assert.doesNotMatch(notes.join("\n"), /order/);
  assert.match(
    await errorOf("services: {web: {image: x, x-hypercore: {shared_folders: [/mnt]}}}"),
    /the service mounts no directory "\/mnt" of its node/,
  );
});
