import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { dirname, join, normalize, relative } from "node:path";
import { fileURLToPath } from "node:url";
import { unquotedCommands } from "./support/unquoted_commands.ts";

const ROOT = normalize(join(dirname(fileURLToPath(import.meta.url)), ".."));

/** Allowed imports of each directory besides its own files. For a file, the longest matching path applies. */
const MAY_IMPORT: Record<string, readonly string[]> = {
  "main.ts": ["cli"],
  "cli": [
    "runtime/deno",
    "agent",
    "proto",
    "runtime/trees/resolved_paths.ts",
    "runtime/image/archive.ts",
    "runtime/image/reference.ts",
    "runtime/mirror/requirements.ts",
    "runtime/network/foreign_firewalls/mod.ts",
    "runtime/network/floating/networks.ts",
    "runtime/network/interface_names.ts",
    "runtime/network/probe/listening_sockets.ts",
    "runtime/network/probe/machine_ports.ts",
    "runtime/machine/host_leftovers.ts",
    "runtime/machine/host_packages.ts",
    "runtime/contract/runtimes.ts",
    "runtime/vm/host.ts",
    "runtime/vm/selection.ts",
    "runtime/volumes/generated_names.ts",
    "runtime/volumes/mount_table.ts",
    "runtime/volumes/share_address.ts",
    "runtime/machine/writable_paths.ts",
    "runtime/access/write_history.ts",
  ],
  "agent": ["gossip", "runtime", "proto"],
  "agent/proxy": [
    "runtime/deno",
    "gossip/net/unauthenticated_connections.ts",
    "gossip/regexp.ts",
    "runtime/access/private_address.ts",
    "runtime/contract/relay.ts",
    "runtime/network/subnet.ts",
  ],
  "agent/api/dashboard": [
    "proto",
    "agent/api/http/call_protocol.ts",
    "agent/rpc/warning_header.ts",
    "agent/operations/check/list/grouping.ts",
  ],
  "agent/cluster/peer/handshake": ["runtime/deno/tls_connect.ts"],
  "agent/cluster/records/core": ["gossip/random.ts"],
  "gossip": [],
  "runtime": ["proto"],
  "runtime/lib": [],
  "proto": [],
};

/**
 * The subsystems of agent/ and the features of each, both from the top down: each may import only from itself and those after it. The files
 * directly in a subsystem are above its features. A subsystem without a list is one feature.
 */
const SUBSYSTEMS: Record<string, readonly string[]> = {
  node: [],
  api: [],
  sandboxes: ["previews", "calls", "pools", "egress"],
  operations: [
    "monitoring",
    "history",
    "alerts",
    "removal",
    "node_lost",
    "check",
    "connectivity",
    "admin",
    "backup_files",
    "purge",
    "grants",
    "offsite",
    "trial",
    "settings",
    "logs",
  ],
  apps: [],
  calls: [],
  scheduling: ["pools", "moves", "placement", "cron", "workers"],
  storage: ["scope_disks", "managed_directories", "mirrors", "backups", "images", "volumes"],
  network: ["ingress", "certificates", "tunnel", "discovery", "ports"],
  trust: ["usage", "proof", "beacon", "policy"],
  workloads: [],
  cluster: ["state", "routes", "core", "secrets", "members", "subnets", "peer", "records"],
};

/** What all subsystems may import, from the top down. */
const GROUND_FLOOR = ["subsystem.ts", "settings", "spec", "proxy", "config.ts", "rpc"];

/** All places of agent/, from the top down. The dashboard runs in the browser, so no subsystem may import it. */
const AGENT_ORDER: readonly string[] = [
  "api/dashboard",
  "agent.ts",
  ...Object.entries(SUBSYSTEMS).flatMap((
    [subsystem, features],
  ) => [subsystem, ...features.map((name) => `${subsystem}/${name}`)]),
  ...GROUND_FLOOR,
];

/**
 * The floors of other directories, from the top down: each may import only from itself and those after it. A floor is a
 * subdirectory or a file, and "." stands for the files that are not listed.
 */
const FLOORS: Record<string, readonly string[]> = {
  "agent/apps": [
    ".",
    "previews",
    "service",
    "backups",
    "lifecycle",
    "stored_copies",
    "rollout",
    "changes",
    "status",
    "home_node",
    "origins",
    "inventory",
    "versions",
    "managed_directories",
    "volumes",
    "replica_calls.ts",
    "store",
    "validation",
    "core",
  ],
  "cli": [
    ".",
    "commands",
    "current_project",
    "file_transfer",
    "compose",
    "client",
    "options",
    "parse",
    "output",
    "small_programs.ts",
    "process_arguments.ts",
    "version.ts",
    "input.ts",
    "interrupt.ts",
    "io.ts",
    "detached.ts",
    "port_owners.ts",
    "exit.ts",
  ],
  "cli/commands": [
    ".",
    "monitoring",
    "upgrade",
    "node",
    "install",
    "agent",
    "backup",
    "workloads",
    "migration",
    "apps",
    "volumes",
    "images",
    "policy",
    "trust",
    "webhook",
    "secrets",
    "settings",
    "access",
    "contexts",
    "program.ts",
    "help.ts",
    "help_details.ts",
    "option_groups.ts",
    "spellings.ts",
  ],
  "runtime": [
    "mod.ts",
    "machine",
    "container",
    "sandbox",
    "memory",
    "catalog",
    "vm",
    "network",
    "mirror",
    "managed_directories",
    "volumes",
    "image",
    "io",
    "userns",
    "oci",
    "containerd",
    "engine.ts",
    "contract",
    "access",
    "trees",
    "kernel",
    "http2",
    "deno",
    "lib",
  ],
  "cli/commands/apps": [
    ".",
    "lifecycle",
    "purge",
    "docker.ts",
    "docker_engine",
    "checkout",
    "steps",
    "journal",
    "data",
    "images",
    "plan",
    "mounts",
    "project",
    "consent",
    "rollout",
    "deployment",
  ],
};

/** The one file that may import from a higher floor: it loads cli/commands/migration/ when a command needs it. */
const MIGRATION_LOADER = "cli/commands/apps/docker.ts";

/** Pattern of side effects that are forbidden in decision cores: sockets, clocks, randomness. */
const IMPURE =
  /\b(Deno\.|setTimeout|setInterval|Date\.now|new Date\(|performance\.|Math\.random|crypto\.getRandom)/;

/** Marks of unfinished work and machine-specific text. */
const FORBIDDEN = [
  /\bTO[D]O\b/,
  /\bFIX[M]E\b/,
  /\bXX[X]\b/,
  /\/wor[k]\//,
  /registry\.npm[j]s/,
  /debugge[r];/,
];

/** Pattern of references to documentation in source files. */
const DOCUMENT = /\bdocs\/[\w/.-]+\.(?:md|json)\b/g;

/** Pattern of the comment with which a mod.ts says what its directory is for. */
const HEADER = /^\/\*\*\n( \*( .*)?\n)+ \*\/\n\n/;

interface Source {
  path: string;
  text: string;
}

const files = trackedFiles();
const sources = files.filter(({ path }) => /\.tsx?$/.test(path) && !path.startsWith("proto/gen/"));
const code = sources.filter(({ path }) =>
  !/_test\.ts$|\/test_\w+\.ts$|_test_support\.ts$|^tests\/|\/testing(\/|\.ts$)|^tools\//.test(path)
);

Deno.test("no file has a forbidden import", () => {
  const wrong = code.flatMap(({ path, text }) =>
    imports(path, text).filter((target) => !isAllowed(path, target)).map((target) =>
      `${path} imports ${target}`
    )
  );
  assert.deepEqual(wrong, []);
});

Deno.test("the periodic jobs of the agent and the runtime use repeat", () => {
  const timers = code.filter(({ path, text }) =>
    /^(agent|runtime)\//.test(path) && text.includes("setInterval(")
  );
  assert.deepEqual(timers.map(({ path }) => path).sort(), [
    "agent/api/dashboard/components/use_fetched.ts", // runs in the browser
    // These four are the timeouts and retries of requests.
    "agent/proxy/io/deadlines.ts",
    "agent/proxy/routing/waiting.ts",
    "agent/proxy/rpc/reply_timeout.ts",
    "runtime/image/retry.ts",
    "runtime/kernel/open_file_cache.ts", // must not keep the process alive
  ]);
});

Deno.test("imports inside agent/ follow the order of subsystems and features", () => {
  const wrong = code.flatMap(({ path, text }) =>
    imports(path, text).filter((target) => isUpward(path, target)).map((target) =>
      `${path} imports ${target}`
    )
  );
  assert.deepEqual(wrong, []);
  assert.equal(isUpward("agent/proxy/mod.ts", "agent/cluster/state/serf_member.ts"), true);
  assert.equal(isUpward("agent/cluster/state/serf_member.ts", "agent/proxy/mod.ts"), false);
  assert.throws(() => isUpward("agent/misc/a.ts", "runtime/lib/locks.ts"), /misc/);
  assert.throws(() => isUpward("agent/storage/misc/a.ts", "runtime/lib/locks.ts"), /misc/);
  assert.equal(isUpward("agent/workloads/manager.ts", "agent/storage/volumes/leases.ts"), true);
  assert.equal(isUpward("agent/storage/volumes/mod.ts", "agent/storage/mirrors/mod.ts"), true);
  assert.equal(isUpward("agent/storage/mirrors/mod.ts", "agent/storage/mod.ts"), true);
});

for (const directory of Object.keys(FLOORS)) {
  Deno.test(`imports inside ${directory}/ follow the order of its floors`, () => {
    const wrong = code.flatMap(({ path, text }) =>
      imports(path, text).filter((target) => isUpwardIn(directory, path, target)).map((target) =>
        `${path} imports ${target}`
      )
    );
    assert.deepEqual(wrong, []);
    assert.deepEqual(FLOORS[directory].filter((floor) => !existsSync(join(ROOT, directory, floor))), []);
  });
}

Deno.test("imports that lead to a higher floor are detected", () => {
  const apps = "cli/commands/apps";
  assert.equal(isUpwardIn(apps, `${apps}/mounts/mod.ts`, `${apps}/steps/plan.ts`), true);
  assert.equal(isUpwardIn(apps, `${apps}/steps/plan.ts`, `${apps}/up.ts`), true);
  assert.equal(isUpwardIn(apps, `${apps}/steps/plan.ts`, `${apps}/mounts/mod.ts`), false);
  assert.throws(() => isUpwardIn(apps, `${apps}/misc/a.ts`, "cli/io.ts"), /misc/);
});

Deno.test("the mod.ts of a directory with floors names its subdirectories in their order", () => {
  for (const [directory, floors] of Object.entries(FLOORS)) {
    const header = code.find(({ path }) => path === `${directory}/mod.ts`)!.text.match(HEADER)![0];
    const named = [...header.matchAll(/^ \* - (\w+)\//gm)].map(([, name]) => name);
    assert.deepEqual(named, floors.filter((floor) => !floor.includes(".")), directory);
  }
});

Deno.test("up loads the migration in one place, and only when it is needed", () => {
  const loaders = code.filter(({ path, text }) =>
    path.startsWith("cli/commands/apps/") && imports(path, text).some(isMigration)
  );
  assert.deepEqual(loaders.map(({ path }) => path), [MIGRATION_LOADER]);
  const withoutDynamicImports = new Map(
    code.map(({ path, text }) => [path, text.replaceAll("import(", "(")]),
  );
  const loaded = new Set(["cli/commands/apps/up.ts"]);
  for (const path of loaded) {
    for (const target of imports(path, withoutDynamicImports.get(path) ?? "")) loaded.add(target);
  }
  assert.ok(loaded.has(MIGRATION_LOADER));
  assert.deepEqual([...loaded].filter((path) => isMigration(path) || path.includes("/docker_engine/")), []);
});

Deno.test("a small program can load neither the agent nor the code that deploys a project", () => {
  const withoutTypes = new Map(
    code.map(({ path, text }) => [path, text.replaceAll(/^(import|export) type [^;]* from .*;$/gm, "")]),
  );
  const loaded = new Set(["cli/everyday.ts", "cli/simple.ts"]);
  for (const path of loaded) {
    for (const target of imports(path, withoutTypes.get(path) ?? "")) loaded.add(target);
  }
  for (const name of ["list", "logs", "exec", "inspect"]) {
    assert.ok(loaded.has(`cli/commands/workloads/${name}.ts`));
  }
  const unwanted = /^(agent\/agent\.ts|cli\/compose\/(mod\.ts|service\/)|cli\/commands\/(mod\.ts|apps\/))/;
  assert.deepEqual([...loaded].filter((path) => unwanted.test(path)), []);
});

Deno.test("each subsystem has a mod.ts that says what it is for, and names its features", () => {
  for (const [subsystem, features] of Object.entries(SUBSYSTEMS)) {
    const path = `agent/${subsystem}/mod.ts`;
    const header = code.find((each) => each.path === path)?.text.match(HEADER)?.[0];
    assert.ok(header !== undefined, `${path} is missing, or does not begin with a comment`);
    assert.deepEqual(features.filter((name) => !header.includes(`${name}/`)), [], path);
  }
});

Deno.test("no files import each other in a cycle, types included", () => {
  const targets = new Map(code.map(({ path, text }) => [path, imports(path, text)]));
  assert.equal(findCycle(targets), undefined);
  assert.deepEqual(findCycle(new Map([["a", ["b"]], ["b", ["c"]], ["c", ["b"]]])), ["b", "c", "b"]);
});

Deno.test("no export is used by tests only", () => {
  // Number of occurrences of each name. An export that occurs only once, in its declaration, is unused.
  const uses = new Map<string, number>();
  // The generated code, which `code` omits, imports proto/newer_value.ts.
  const generated = Deno.readTextFileSync(new URL("../proto/gen/hypercore/v1/cover_pb.ts", import.meta.url));
  for (const { text } of [...code, { text: generated }]) {
    for (const [word] of withoutComments(text).matchAll(/[A-Za-z_$][\w$]*/g)) {
      uses.set(word, (uses.get(word) ?? 0) + 1);
    }
  }
  const declaration = /^export (?:async )?(?:class|function\*?|const|interface|type) (\w+)/gm;
  const unused = code.flatMap(({ path, text }) =>
    [...text.matchAll(declaration)].filter(([, name]) => uses.get(name) === 1).map(([, name]) =>
      `${path}: ${name}`
    )
  );
  assert.deepEqual(unused, []);
});

Deno.test("proxy workers load modules of Node only when they use them", () => {
  const texts = new Map(code.map(({ path, text }) => [path, text]));
  const loaded = new Set(["agent/proxy/workers/worker.ts"]);
  for (const path of loaded) for (const target of imports(path, texts.get(path)!)) loaded.add(target);
  assert.ok(loaded.has("agent/proxy/hop/protocol.ts"));
  const eager = [...loaded].filter((path) => /^import (?!type ).* from "node:/m.test(texts.get(path)!));
  assert.deepEqual(eager, []);
});

Deno.test("HTTP/2 sessions join their frames: no file imports node:http2 directly", () => {
  const direct = sources.filter(({ text }) => /^import (?!type )[^;]* from "node:http2"/m.test(text));
  assert.deepEqual(direct.map(({ path }) => path), ["runtime/deno/http2.ts"]);
});

Deno.test("code imports Node's EventEmitter as the default export, for which the build has no substitute", () => {
  const named = code.filter(({ text }) =>
    /^import (?!type )[^;]*\{[^}]*\bEventEmitter\b[^;]*"node:events"/m.test(text)
  );
  assert.deepEqual(named.map(({ path }) => path), []);
});

Deno.test("code waits with sleep and AbortScope, which follow a fake clock", () => {
  // light_timers.ts runs only in the built program, which has no fake clock.
  const wrong = code.filter(({ path, text }) =>
    !path.startsWith("agent/api/dashboard/") && path !== "runtime/deno/light_timers.ts" &&
    /"node:timers|AbortSignal\.timeout/.test(withoutComments(text))
  );
  assert.deepEqual(wrong.map(({ path }) => path), []);
});

Deno.test('code takes the parts of an error from its fields, and does not search for "Cannot"', () => {
  const search = /\/\^(\(|\.\*)?Cannot |\.(startsWith|includes|indexOf|replace|split)\(["'`]Cannot /;
  const found = code.filter(({ text }) => search.test(withoutComments(text)));
  assert.deepEqual(found.map(({ path }) => path), []);
});

Deno.test('code builds errors with `cannot`, and gives no whole "Cannot …" to a RuntimeError', () => {
  const classes = code.flatMap(({ text }) => [...text.matchAll(/class (\w+) extends RuntimeError/g)]);
  const names = ["RuntimeError", ...classes.map(([, name]) => name)].join("|");
  const create = String.raw`(new (${names})\(|super\("[a-z-]+",)`;
  const whole = String.raw`["'\x60]Cannot `;
  const direct = new RegExp(`${create}[^;]*${whole}`);
  const named = new RegExp(String.raw`const (\w+) =\s*${whole}[^]{0,600}?${create}[^;]*\b\1\b`);
  const found = code.filter(({ text }) => [direct, named].some((each) => each.test(withoutComments(text))));
  assert.deepEqual(found.map(({ path }) => path), []);
});

Deno.test("code does not search the texts of notes, states and findings for words", () => {
  const text = String.raw`\b(what|note|detail|remedy|claim|warning|event\.value|\w*[pP]roblem)`;
  const words = String.raw`(["'\x60][^"'\x60]*([a-z]{2} | [a-z]{2})|\x60"\$|/[^/]*[a-z)]{2} )`;
  const search = new RegExp(
    String
      .raw`${text}(\.(includes|startsWith|endsWith|indexOf|match|matchAll|replace|split)\(| [!=]== )${words}` +
      String.raw`|[a-z]{2} [^/\n]*/\w*\.(test|exec)\(${text}\)`,
  );
  const found = code.filter(({ text }) => search.test(withoutComments(text)));
  assert.deepEqual(found.map(({ path }) => path).sort(), [
    "agent/operations/history/core/past_events.ts", // notes that 0.5.0 has stored
    "cli/commands/monitoring/events.ts", // searches for the names that the user gives
  ]);
});

Deno.test("commands read the files of a project only through openPath", () => {
  const ways = [
    /\bDeno\.(open|copyFile)|\.read(Text)?File(Sync)?\b|\} = Deno;|\bopenWithoutLinks\b/,
    // Every use of node:fs, except for the functions that return only metadata.
    /(?<!import \{ ((exists|l?stat|statfs|readdir)Sync,? )+\} from )"node:fs\b/,
  ];
  const readers = code.filter(({ path, text }) =>
    /^cli\/(compose|current_project|commands\/(apps|migration))\//.test(path) &&
    ways.some((way) => way.test(withoutComments(text)))
  );
  assert.deepEqual(readers.map(({ path }) => path).sort(), [
    // These read the user's own state, the data directory, or files of the system and of Docker.
    "cli/commands/apps/consent/user_home.ts",
    "cli/commands/apps/consent/writers.ts",
    "cli/commands/apps/deployment/notes.ts",
    "cli/commands/apps/docker_engine/engine.ts",
    "cli/commands/apps/docker_engine/shares.ts",
    "cli/commands/apps/journal/files.ts",
    "cli/commands/migration/from_docker/left_mounts.ts",
    "cli/commands/migration/from_docker/survey.ts",
    "cli/current_project/identity.ts",
    "cli/current_project/stored_consent.ts",
    "cli/current_project/sudo_user.ts",
  ]);
});

Deno.test("only grantConsent stores consent, and each command that reviews it calls that", () => {
  const having = (pattern: RegExp) =>
    code.filter(({ path, text }) => path.startsWith("cli/") && pattern.test(withoutComments(text)))
      .map(({ path }) => path).sort();
  const storing = having(/kind: "consent"|\/consent\/\$/);
  assert.deepEqual(storing, ["cli/commands/apps/consent/mod.ts", "cli/current_project/stored_consent.ts"]);
  assert.ok(!having(/\bwrite\w*\(/).includes("cli/current_project/stored_consent.ts"));
  const granting = having(/\bgrantConsent\(/);
  assert.deepEqual(having(/(?<!function )\breviewConsent\(/).filter((path) => !granting.includes(path)), []);
  assert.deepEqual(
    having(/\b(readProject|readApplication)\(/).filter((path) => !granting.includes(path)),
    [
      // These pass the project to a module that asks for consent.
      "cli/commands/apps/consent/user_home.ts",
      "cli/commands/apps/steps/load.ts",
      "cli/commands/migration/from_docker/migrate.ts",
      "cli/commands/apps/project/read_project.ts",
      "cli/commands/migration/to_docker/mod.ts",
      "cli/commands/migration/to_docker/selection.ts",
      "cli/compose/mod.ts",
      // These only show the project, or take names from it.
      "cli/commands/apps/config.ts",
      "cli/commands/apps/lifecycle/down_images.ts",
      "cli/commands/apps/lifecycle/service_volumes.ts",
    ].sort(),
  );
});

Deno.test("forbidden imports are detected", () => {
  assert.equal(isAllowed("gossip/serf.ts", "runtime/engine.ts"), false);
  assert.equal(isAllowed("runtime/engine.ts", "agent/config.ts"), false);
  assert.equal(isAllowed("agent/proxy/mod.ts", "runtime/containerd/mod.ts"), false);
  assert.equal(isAllowed("cli/mod.ts", "gossip/mod.ts"), false);
  assert.equal(isAllowed("agent/agent.ts", "agent/proxy/mod.ts"), true);
  assert.deepEqual(
    imports(
      "cli/a.ts",
      'import { x } from "../b.ts";\nawait import("./c.ts");\nexport * from "../runtime/d.ts";',
    ),
    ["b.ts", "cli/c.ts", "runtime/d.ts"],
  );
});

Deno.test("the cores of gossip have no side effects", () => {
  const cores = code.filter(({ path }) =>
    path.startsWith("gossip/") && !/driver|transport|random\.ts|^gossip\/mod\.ts|^gossip\/net\//.test(path)
  );
  assert.deepEqual(
    cores.filter(({ text }) => IMPURE.test(withoutComments(text))).map(({ path }) => path),
    [],
  );
});

Deno.test("the policy engine has no side effects", () => {
  const cores = code.filter(({ path }) => /^agent\/trust\/policy\/(?!store|gate|mod)/.test(path));
  assert.deepEqual(
    cores.filter(({ text }) => IMPURE.test(withoutComments(text))).map(({ path }) => path),
    [],
  );
});

Deno.test("every core/ is synchronous and has no side effects", () => {
  const cores = code.filter(({ path }) => path.includes("/core/"));
  assert.ok(cores.length > 0);
  const wrong = cores.filter(({ text }) =>
    IMPURE.test(withoutComments(text)) || /\bawait\b/.test(withoutComments(text))
  );
  assert.deepEqual(wrong.map(({ path }) => path), []);
});

Deno.test("each mod.ts says what its directory is for", () => {
  const unexplained = code.filter(({ path, text }) => path.endsWith("/mod.ts") && !HEADER.test(text));
  assert.deepEqual(unexplained.map(({ path }) => path), []);
});

Deno.test("no file contains marks of unfinished work or machine-specific text", () => {
  const found = files.filter(({ path }) => !/^(deno\.lock|LICENSE|proto\/gen\/)/.test(path)).flatMap((
    { path, text },
  ) => FORBIDDEN.filter((pattern) => pattern.test(text)).map((pattern) => `${path}: ${pattern}`));
  assert.deepEqual(found, []);
});

Deno.test("messages that advise a destructive command say what it destroys", () => {
  const advice =
    /["`](hypercore )?(volume remove|node lost|down [^"`]*--volumes)|--overwrite \$|empty ("\$|its data dir)/;
  const consequence = /delet|discards|gives up|replace|lossText/;
  // volume_outcomes.ts builds the command apart from its sentence.
  const silent = code.filter(({ path }) => !path.endsWith("/volume_outcomes.ts")).flatMap(
    ({ path, text }) => {
      const lines = text.split("\n").filter((line) => !/^\s*(\/?\*|\/\/)/.test(line));
      return lines.filter((line, at) =>
        advice.test(line) && !consequence.test(lines.slice(at - 1, at + 4).join())
      )
        .map((line) => `${path}: ${line.trim()}`);
    },
  );
  assert.deepEqual(silent, []);
});

Deno.test("every command that contains a value is built with commandLine", () => {
  const exempt = [
    // The examples are constants, written in the shell's syntax.
    "cli/commands/help.ts",
    // The options are names in the stored consent.
    "cli/compose/base_images.ts",
    "cli/compose/build.ts",
  ];
  const wrong = code.filter(({ path }) => !exempt.includes(path)).flatMap(({ path, text }) =>
    unquotedCommands(path, text).map(({ message, range }) => `${path}: ${text.slice(...range)}: ${message}`)
  );
  assert.deepEqual(wrong, []);
});

Deno.test("only commandLine quotes words for a shell", () => {
  const quoting = code.filter(({ text }) => /'\\\\''|'\\?"'\\?"'/.test(text));
  assert.deepEqual(quoting.map(({ path }) => path), ["runtime/lib/wording/command_line.ts"]);
});

Deno.test("paths and links in the documentation lead to existing files", () => {
  const wrong = files.flatMap(({ path, text }) =>
    (path.endsWith(".md") ? documentedPaths(path, text) : text.match(DOCUMENT) ?? [])
      .filter((target) => !existsSync(join(ROOT, target))).map((target) => `${path}: ${target}`)
  );
  assert.deepEqual(wrong, []);
});

Deno.test("programs and workers that files start by their path exist", () => {
  const wrong = sources.flatMap(({ path, text }) =>
    [...text.matchAll(/new URL\("([^"]+\.ts)",\s*import\.meta\.url/g)]
      .map(([, target]) => join(dirname(path), target))
      .filter((target) => !existsSync(join(ROOT, target))).map((target) => `${path}: ${target}`)
  );
  assert.deepEqual(wrong, []);
});

function isAllowed(path: string, target: string): boolean {
  if (target.startsWith("runtime/lib/")) return !path.startsWith("proto/");
  const directory = longestMatch(path);
  if (directory === undefined || target === directory || target.startsWith(`${directory}/`)) return true;
  return MAY_IMPORT[directory].some((allowed) => target === allowed || target.startsWith(`${allowed}/`));
}

/** Reports whether an import inside agent/ leads to a directory before the importing one. */
function isUpward(path: string, target: string): boolean {
  const [from, to] = [path, target].map((each) => {
    const [directory, subsystem, name, ...rest] = each.split("/");
    if (directory !== "agent") return undefined;
    const feature = `${subsystem}/${name}`;
    const isInFeature = AGENT_ORDER.includes(feature) ||
      (rest.length > 0 && SUBSYSTEMS[subsystem]?.length > 0);
    const at = AGENT_ORDER.indexOf(isInFeature ? feature : subsystem);
    assert.notEqual(at, -1, `${each} has no place in SUBSYSTEMS`);
    return at;
  });
  return from !== undefined && to !== undefined && to < from;
}

/** Reports whether an import inside a directory of {@linkcode FLOORS} leads to a higher floor. */
function isUpwardIn(directory: string, path: string, target: string): boolean {
  if (path === MIGRATION_LOADER && isMigration(target)) return false;
  const floors = FLOORS[directory];
  const [from, to] = [path, target].map((each) => {
    if (!each.startsWith(`${directory}/`)) return undefined;
    const [name, ...rest] = relative(directory, each).split("/");
    const at = floors.indexOf(rest.length > 0 || floors.includes(name) ? name : ".");
    assert.notEqual(at, -1, `${each} has no place in FLOORS`);
    return at;
  });
  return from !== undefined && to !== undefined && to < from;
}

function isMigration(path: string): boolean {
  return path.startsWith("cli/commands/migration/");
}

/** Returns the first import cycle that a depth-first search finds; undefined without a cycle. */
function findCycle(targets: ReadonlyMap<string, readonly string[]>): string[] | undefined {
  const finished = new Set<string>();
  const search = (path: string, trail: readonly string[]): string[] | undefined => {
    if (finished.has(path)) return undefined;
    const at = trail.indexOf(path);
    if (at !== -1) return [...trail.slice(at), path];
    for (const target of targets.get(path) ?? []) {
      const cycle = search(target, [...trail, path]);
      if (cycle !== undefined) return cycle;
    }
    finished.add(path);
  };
  for (const path of targets.keys()) {
    const cycle = search(path, []);
    if (cycle !== undefined) return cycle;
  }
}

/** Returns the repository paths that a Markdown file mentions or links to, except those with wildcards. */
function documentedPaths(path: string, text: string): string[] {
  const named = text.matchAll(
    /(?<![\w./:$-])(?:agent|cli|docs|examples|gossip|proto|runtime|tests|tools)\/[\w./-]*(?![\w./*…{-])/g,
  );
  const links = text.matchAll(/\]\((?!\w+:|#)([^)#]+)/g);
  return [
    ...[...named].map(([name]) => name.replace(/[./]+$/, "")),
    ...[...links].map(([, target]) => join(dirname(path), target)),
  ];
}

function longestMatch(path: string): string | undefined {
  return Object.keys(MAY_IMPORT).filter((directory) => path === directory || path.startsWith(`${directory}/`))
    .sort((a, b) => b.length - a.length)[0];
}

/** Returns a file's relative imports as paths from the repository root. */
function imports(path: string, text: string): string[] {
  const pattern = /(?:\bfrom\s*|\bimport\s*\(?\s*|new URL\(\s*)["'](\.{1,2}\/[^"']+\.(?:tsx?|js))["']/g;
  return [...withoutComments(text).matchAll(pattern)].map((match) =>
    normalize(join(dirname(path), match[1]))
  );
}

function withoutComments(text: string): string {
  return text.replace(/\/\*[\s\S]*?\*\//g, "").replace(/^\s*\/\/.*$/gm, "");
}

function trackedFiles(): Source[] {
  const found: Source[] = [];
  const visit = (dir: string) => {
    for (const entry of Deno.readDirSync(dir)) {
      const path = join(dir, entry.name);
      if (entry.isDirectory && !/^(\.git|\.tools|node_modules|build|coverage)$/.test(entry.name)) visit(path);
      if (
        entry.isFile &&
        /\.(tsx?|css|html|sh|md|json|proto|toml|service|lock)$|Makefile$|LICENSE$|\.ci\/run$/.test(path)
      ) {
        found.push({ path: relative(ROOT, path), text: Deno.readTextFileSync(path) });
      }
    }
  };
  visit(ROOT);
  return found;
}
