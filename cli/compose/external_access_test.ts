import assert from "node:assert/strict";
import { BUILD_FLAGS } from "./build.ts";
import { EXTENSION_KEYS } from "./service/extension.ts";
import { ROOT_KEYS } from "./outline.ts";
import { DEPLOY_KEYS, OTHER_KEYS } from "./service/keys.ts";
import { SERVICE_KEYS } from "./service/mod.ts";
import { errorOf, readFiles, type TestFiles } from "./testing.ts";
import type { ComposeInput } from "./types.ts";

const OTHER = "services: {other: {image: x}}";
/** Files beside the project, and links to them in the project. */
const AROUND: TestFiles = {
  "../out/vars": "A=marker",
  "../out/compose.yaml": OTHER,
  "../out/profile.json": '{"defaultAction":"SCMP_ACT_ALLOW"}',
  "../shop-2/vars": "A=marker",
  "vars": "A=own",
  "link": { link: "../out/vars" },
  "linked": { link: "../out" },
  "html/page": { link: "../../out/vars" },
  "src/Dockerfile": { link: "../../out/vars" },
};

/** Returns the external accesses of a project with the files of {@linkcode AROUND}, with paths from the directory above it. */
async function accessesOf(files: TestFiles, input: Partial<ComposeInput> = {}): Promise<string> {
  const { reaches, folder } = await readFiles(
    { ...AROUND, ...files },
    { environment: { KEY: "marker" }, ...input },
  );
  return reaches.map(({ kind, name }) => `${kind} ${name.replace(folder.replace(/shop$/, ""), "")}`).join(
    "; ",
  );
}

/** Returns a Compose file with keys of a service, and others at its root. */
const compose = (keys: string, root = "") => ({
  "compose.yaml": `services: {web: {image: x, ${keys}}}\n${root}`,
});

/** Keys that stay within the project and the application, whatever their value is. Variables in values are checked for all keys. */
const INSIDE = `
  version services
  image command entrypoint user working_dir hostname init tty stdin_open stop_signal stop_grace_period restart platform isolation pull_policy pull_refresh_after
  labels cap_drop read_only sysctls mem_limit mem_reservation cpus pids_limit shm_size scale logging deploy ports expose
  group_add dns_search external_links container_name extra_hosts links healthcheck tmpfs volumes_from depends_on profiles
  deploy.replicas deploy.mode deploy.endpoint_mode deploy.labels deploy.restart_policy deploy.placement deploy.update_config
  deploy.rollback_config
  x-hypercore.domains x-hypercore.backup x-hypercore.sticky x-hypercore.response_timeout x-hypercore.idle_timeout
  x-hypercore.sleep_after x-hypercore.shared_folders x-hypercore.provider x-hypercore.routes
  x-hypercore.excluded_folders x-hypercore.schedule x-hypercore.time_zone
  build.labels build.target build.shm_size build.ulimits build.no_cache_filter build.provenance build.sbom build.extra_hosts
  build.no_cache build.tags build.pull build.platforms
`.trim().split(/\s+/);

/** The other keys, with examples: the reaches, keys of a service, and keys at the root. */
const OUTSIDE: Record<string, [reaches: string, keys: string, root?: string][]> = {
  "name": [["secret bank_key", "x-hypercore: {secret_env: {A: bank_key}}", "name: bank"]],
  "include": [
    ["file out/compose.yaml", "", "include: [linked/compose.yaml]"],
    ["file out/vars; file out/compose.yaml", "", "include: [{path: ../out/compose.yaml, env_file: link}]"],
  ],
  "x-hypercore.kernel": [['privilege kernel "/boot/a"', "runtime: vm, x-hypercore: {kernel: /boot/a}"]],
  "extends": [["file out/compose.yaml", "extends: {service: other, file: ../out/compose.yaml}"]],
  "environment": [
    ["variable KEY", "environment: [KEY]"],
    ["variable KEY", 'environment: {A: "${NO:-${KEY:+x}}"}'],
  ],
  "env_file": [
    ["file out/vars", "env_file: link"],
    ["file shop-2/vars", "env_file: [{path: ../shop-2/vars, required: false}]"],
  ],
  "secrets": [
    ["file out/vars", "secrets: [a]", "secrets: {a: {file: linked/vars}}"],
    ["variable KEY", "secrets: [a]", "secrets: {a: {environment: KEY}}"],
    ["secret shop-admin-key", "secrets: [a]", "secrets: {a: {external: true, name: shop-admin-key}}"],
  ],
  "configs": [
    ["file out/vars", "configs: [a]", "configs: {a: {file: ../out/vars}}"],
    ["secret a", "configs: [a]", "configs: {a: {external: true}}"],
  ],
  "volumes": [
    ["file out/vars", "volumes: [./link:/a]"],
    ["file out", "volumes: [./linked:/a]"],
    // A link in a sent directory stays a link.
    ["", "volumes: ['./html:/a:ro']"],
    ["file out", "volumes: [a:/a]", "volumes: {a: {driver_opts: {o: bind, device: ../out}}}"],
    ["folder /srv:ro; folder /mnt:rw", "volumes: ['/srv:/a:ro', /mnt:/b]"],
    ['device /dev/dri:/dev/dri; privilege user namespace "host"', "volumes: [/dev/dri:/dev/dri]"],
    [
      "volume bank_data; volume b",
      "volumes: [a:/a, b:/b]",
      "volumes: {a: {name: bank_data}, b: {external: true}}",
    ],
  ],
  "networks": [
    ["network bank_default", "", "networks: {default: {name: bank_default}}"],
    ["network a", "networks: [a]", "networks: {a: {external: true}}"],
  ],
  "cap_add": [[
    'privilege capability "SYS_ADMIN"; privilege capability "SYS_BOOT"',
    "cap_add: [SYS_ADMIN, SYS_BOOT]",
  ]],
  "dns": [['privilege private name server "127.0.0.53"', "dns: [203.0.113.53, 127.0.0.53]"]],
  "privileged": [['privilege security option "privileged"', "privileged: true"]],
  "network_mode": [['privilege network mode "host"', "network_mode: host"], ["", "network_mode: none"]],
  "pid": [['privilege namespace of the node "pid"', "pid: host"]],
  "ipc": [['privilege namespace of the node "ipc"', "ipc: host"]],
  "uts": [['privilege namespace of the node "uts"', "uts: host"]],
  "cgroup": [['privilege namespace of the node "cgroup"', "cgroup: host"]],
  "userns_mode": [['privilege user namespace "host"', "userns_mode: host"]],
  "security_opt": [
    [
      'privilege seccomp profile "unconfined"; privilege AppArmor profile "unconfined"',
      "security_opt: [seccomp=unconfined, apparmor=unconfined]",
    ],
    ['privilege security option "no-new-privileges=false"', "security_opt: [no-new-privileges=false]"],
    [
      'file out/profile.json; privilege seccomp profile "sha256:1e91071efd3cec07b4e3e6cb9e040505"',
      "security_opt: [seccomp=../out/profile.json]",
    ],
  ],
  "ulimits": [['privilege ulimit "rtprio"', "ulimits: {nofile: 64, rtprio: 1}"]],
  "devices": [["device /dev/fuse", "devices: [/dev/fuse]"]],
  "gpus": [["device nvidia.com/gpu=all", "gpus: all"]],
  "runtime": [['privilege runtime "io.containerd.runc.v2"', "runtime: io.containerd.runc.v2"]],
  "deploy.resources": [[
    "device nvidia.com/gpu=0",
    "deploy: {resources: {reservations: {devices: [{count: 1}]}}}",
  ]],
  "x-hypercore.secret_env": [["secret bank_key", "x-hypercore: {secret_env: {A: bank_key}}"]],
  "build": [
    ["file out", "build: linked"],
    ["file out/vars", "build: src"],
    ["file out/vars", "build: {dockerfile: link}"],
    ["build --file shop/Dockerfile.in", "build: {dockerfile: Dockerfile.in}"],
    [
      "build context git@example.org:a; build --file b",
      "build: {context: 'git@example.org:a', dockerfile: b}",
    ],
  ],
  "build.args": [["variable KEY", "build: {args: [KEY]}"]],
  "build.additional_contexts": [[
    "file out; build context oci-layout:///a",
    "build: {additional_contexts: [a=../out, 'b=oci-layout:///a']}",
  ]],
  "build.network": [["build --network host", "build: {network: host}"]],
  "build.cache_from": [[
    "build --cache-from type=local,src=/a",
    "build: {cache_from: ['type=local,src=/a']}",
  ]],
  "build.cache_to": [["build --cache-to example.org/a", "build: {cache_to: [example.org/a]}"]],
  "build.ssh": [["build --ssh default", "build: {ssh: [default]}"]],
  "build.secrets": [
    [
      "file out/vars; variable KEY",
      "build: {secrets: [a, b]}",
      "secrets: {a: {file: link}, b: {environment: KEY}}",
    ],
  ],
};

Deno.test("each supported key of Compose is classified by what it can reach", () => {
  const below = (parent: string, readers: object) => Object.keys(readers).map((key) => `${parent}.${key}`);
  const keys = new Set([
    ...ROOT_KEYS,
    "extends",
    // Other keys are refused or ignored.
    ...Object.keys(SERVICE_KEYS).filter((key) => SERVICE_KEYS[key] !== OTHER_KEYS[key]),
    ...below("deploy", DEPLOY_KEYS),
    ...below("x-hypercore", EXTENSION_KEYS),
    ...below("build", BUILD_FLAGS),
  ]);
  assert.deepEqual([...INSIDE, ...Object.keys(OUTSIDE)].sort(), [...keys].sort());
});

Deno.test("each way out of the project or the application is listed", async () => {
  for (const [expected, keys, root] of Object.values(OUTSIDE).flat()) {
    assert.equal(await accessesOf(compose(keys, root)), expected, `${keys} ${root}`);
  }
});

Deno.test("an ordinary project reaches nothing", async () => {
  const keys =
    `env_file: [vars, {path: ../absent, required: false}], ports: ["80:80"], cap_add: [NET_ADMIN], secrets: [a, b],
    environment: {A: "$TAG \${NO:-x} $COMPOSE_PROJECT_NAME", UNSET: }, networks: [default, back],
    volumes: ["$PWD/vars:/a", "./own:/b:ro", "./html:/c", "data:/d", /e, /etc/localtime:/etc/localtime],
    build: {args: [UNSET], network: none, cache_from: ["a:1"], additional_contexts: ["a=docker-image://b:1"]}`;
  const root =
    "volumes: {data: }\nnetworks: {back: }\nsecrets: {a: {file: vars}, b: {external: true, name: shop_key}}";
  const files = {
    ...compose(keys.replace("$PWD", "${PWD:+.}"), root),
    ".env": "TAG=1",
    "own/page": { link: "../vars" },
  };
  assert.equal(await accessesOf(files, { environment: { KEY: "marker", PWD: "/", HOME: "/home/a" } }), "");
  assert.equal(await accessesOf(compose("command: $A"), { envFiles: ["../out/vars"] }), "");
  assert.equal(await accessesOf(compose(""), { files: ["compose.yaml", "../out/compose.yaml"] }), "");
});

Deno.test("variable files and the choice of Compose files cannot lead outside unlisted", async () => {
  const plain = compose("");
  for (
    const [expected, files, input] of [
      ["variable KEY", { ...plain, ".env": "A=$KEY" }],
      ["variable KEY", { ...compose("env_file: vars"), vars: "KEY" }],
      ["file out/vars", { ...plain, ".env": { link: "link" } }],
      ["file out/vars", plain, { envFiles: ["linked/vars"] }],
      ["file out/compose.yaml", { ...plain, "compose.override.yaml": { link: "../out/compose.yaml" } }],
      ["file out/compose.yaml; file out/vars", {
        ...compose("env_file: vars"),
        ".env": "COMPOSE_FILE=../out/compose.yaml:compose.yaml",
      }],
      ["file out/vars", {
        ...compose("", "include: [sub/compose.yaml]"),
        "sub/compose.yaml": OTHER,
        "sub/.env": { link: "../link" },
      }],
      ["file /absent", { ...compose("build: ."), Dockerfile: { link: "/absent" } }],
    ] as [string, TestFiles, Partial<ComposeInput>?][]
  ) assert.equal(await accessesOf(files, input), expected, JSON.stringify(files));
});

Deno.test("the home directory and shared directories are no project", async () => {
  const cwd = await Deno.realPath(await Deno.makeTempDir());
  await using stack = new AsyncDisposableStack();
  stack.defer(() => Deno.remove(cwd, { recursive: true }));
  await Deno.writeTextFile(`${cwd}/compose.yaml`, compose("env_file: vars")["compose.yaml"]);
  await Deno.writeTextFile(`${cwd}/vars`, "A=marker");
  const withHome = (HOME: string) => accessesOf({}, { cwd, projectName: "a", environment: { HOME } });
  assert.equal(await withHome(`${cwd}-other`), "");
  assert.match(await withHome(cwd), /^file \S*vars$/);
  assert.match(await withHome(`${cwd}/ann`), /^file \S*vars$/);
  await Deno.chmod(cwd, 0o1777);
  assert.match(await withHome(`${cwd}-other`), /^file \S*vars$/);
});

Deno.test("a name that the files choose does not make anything their own", async () => {
  const ownIfNewOf = async (files: TestFiles, input?: Partial<ComposeInput>) =>
    (await readFiles(files, input)).ownIfNew.map(({ name }) => name).join();
  const named = compose("volumes: [data:/a]", "name: bank\nvolumes: {data: }");
  assert.equal(await ownIfNewOf(named), "bank,bank_default,bank_data");
  assert.equal(
    await ownIfNewOf({ ...compose(""), ".env": "COMPOSE_PROJECT_NAME=bank" }),
    "bank,bank_default",
  );
  assert.equal(
    await ownIfNewOf({ "bank/a.yaml": OTHER, ".env": "COMPOSE_FILE=bank/a.yaml" }),
    "bank,bank_default",
  );
  assert.equal(await ownIfNewOf(named, { projectName: "bank" }), "");
  assert.equal(await ownIfNewOf(compose("", "name: shop")), "");
});

Deno.test("the variables of Hypercore reach no service and no build", async () => {
  const sent = async (name: string) => {
    const keys =
      `command: "$${name} $A $B", environment: [${name}], env_file: vars, build: {args: [${name}]}`;
    const files = {
      ...compose(keys),
      ".env": `A=$${name}\n${name}=marker\nB=$${name}`,
      vars: `${name}=marker\nC=$${name}`,
    };
    const { application, builds, noteTexts: notes } = await readFiles(files, {
      environment: { [name]: "marker" },
    });
    const { args, env } = application.services[0].template;
    return { args, env, isInBuild: builds[0].arguments.includes(name), notes: notes.join("\n") };
  };
  const other = await sent("OTHER_TOKEN");
  assert.deepEqual(
    [other.args.length, other.env, other.isInBuild],
    [3, ["OTHER_TOKEN=marker", "C=marker"], true],
  );
  const own = await sent("HYPERCORE_TOKEN");
  assert.deepEqual([own.args, own.env, own.isInBuild], [[], ["C="], false]);
  assert.match(own.notes, /^HYPERCORE_TOKEN is treated as unset/m);
  const environment = { HYPERCORE_TOKEN: "marker" };
  const secret = (source: string) =>
    errorOf(compose("secrets: [a]", `secrets: {a: {${source}}}`), { environment });
  assert.match(await secret("environment: HYPERCORE_TOKEN"), /HYPERCORE_TOKEN is not set/);
  assert.match(await secret("file: /proc/self/environ"), /may expose HYPERCORE_\* variables/);
});

Deno.test("a value cannot add fields to a flag of the builder", async () => {
  for (
    const [keys, source] of [
      ["secrets: [{source: a, target: 'a,b'}]", "file: vars"],
      ["secrets: [a]", "file: 'a,b'"],
      ["secrets: [a]", "environment: ''"],
    ]
  ) {
    assert.match(
      await errorOf(compose(`build: {${keys}}`, `secrets: {a: {${source}}}`)),
      /cannot be passed to the builder/,
    );
  }
  assert.match(await errorOf(compose("build: {additional_contexts: {a=b: c}}")), /cannot contain =/);
});

Deno.test("a builder's key or cache behind a link is named by its target", async () => {
  await using stack = new AsyncDisposableStack();
  const dir = stack.adopt(await Deno.makeTempDir(), (dir) => Deno.remove(dir, { recursive: true }));
  await Deno.symlink("/usr/share", `${dir}/link`);
  for (const key of [`ssh: ["key=${dir}/link"]`, `cache_to: ["type=local,dest=${dir}/link"]`]) {
    assert.match(await accessesOf(compose(`build: {context: ., ${key}}`)), /; file \/usr\/share$/);
  }
});
