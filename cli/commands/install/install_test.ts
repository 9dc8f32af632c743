import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { existsSync, readdirSync } from "node:fs";
import { parseEnv } from "node:util";
import type { BaseChain } from "../../../runtime/network/foreign_firewalls/chains.ts";
import { fake } from "../../../tests/support/fake.ts";
import { CommandError } from "../../exit.ts";
import { install, type InstallOptions, uninstall } from "./install.ts";
import { upgrade } from "../upgrade/this_node.ts";
import { PACKAGE_LAYOUT } from "./layout.ts";
import { type Machine, missingPackages } from "./machine.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { notifyReady } from "../agent/agent.ts";

const EXECUTABLE = "/usr/local/bin/hypercore";

function sha256Of(path: string): string {
  return createHash("sha256").update(Deno.readFileSync(path)).digest("hex");
}

/** A machine in a temporary directory, with systemd but without processes. */
class FakeMachine implements Machine {
  readonly root = Deno.makeTempDirSync({ prefix: "hc-install-" });
  readonly calls: string[] = [];
  isActive = false;
  /** Environment of the commands. */
  env: Record<string, string> = {};
  /** Output of the last command. */
  out: string[] = [];
  /** Status line of the agent. */
  status = "";
  tryContainer?: Machine["tryContainer"];
  /** Services of other programs that run. */
  readonly running = new Set<string>();
  /** Versions whose agents do not start. */
  readonly broken = new Set<string>();

  /** Chains of the table `filter` that drop everything. */
  chains: Pick<BaseChain, "tool" | "family" | "name">[] = [];

  firewall = () =>
    Promise.resolve({
      chains: this.chains.map((chain) => (
        { ...chain, table: "filter", hook: chain.name.toLowerCase(), dropsByPolicy: true, rules: new Map() }
      )),
      nftablesConf: "",
      interfaces: [{ name: "eth0", address: "192.0.2.1" }],
    });

  constructor({ hasSystemd = true } = {}) {
    if (hasSystemd) Deno.mkdirSync(`${this.root}/run/systemd/system`, { recursive: true });
  }

  systemctl = (args: readonly string[]): Promise<string> => {
    if (args[0] === "show" && !args.at(-1)!.startsWith("hypercore")) {
      return Promise.resolve(`ActiveState=${this.running.has(args.at(-1)!) ? "active" : "inactive"}`);
    }
    if (args[0] === "show") {
      const state = this.isActive ? "ActiveState=active\nUnitFileState=enabled" : "ActiveState=inactive";
      return Promise.resolve(
        `${state}\nStatusText=${this.status}`,
      );
    }
    this.calls.push(args.join(" "));
    if (args[0] === "enable") this.isActive = true;
    if (args[0] === "disable") this.isActive = false;
    if (args[0] === "restart") {
      const version = [...this.broken].find((each) => this.read(EXECUTABLE).includes(each));
      if (version !== undefined) return Promise.reject(new CommandError(`${version} does not start`));
    }
    return Promise.resolve("");
  };

  /** Creates an executable that prints a version and then runs `more`, and adds it to SHA256SUMS. */
  build(version: string, { data = 1, oldest = 1, more = "" } = {}): string {
    const path = `${this.root}/${version}`;
    const info = { version, commit: "c", formats: { data }, oldestFormats: { data: oldest } };
    const text = `#!/bin/sh\necho '${JSON.stringify(info)}'\n${more}`;
    Deno.writeTextFileSync(path, text, { mode: 0o755 });
    Deno.writeTextFileSync(`${this.root}/SHA256SUMS`, `${sha256Of(path)}  hypercore\n`, { append: true });
    return path;
  }

  read(path: string): string {
    return Deno.readTextFileSync(this.root + path);
  }

  /** Runs a command and returns its output. */
  async run<T>(
    command: (options: InstallOptions & ClientOptions & T, io: Io, machine: Machine) => Promise<number>,
    given: T,
  ) {
    const out: string[] = this.out = [];
    const print = (text: string) => Promise.resolve(void out.push(text));
    const io = fake<Io>({ out: print, err: print, environment: () => this.env });
    const layout = { prefix: "/usr/local", unitDir: "/etc/systemd/system" };
    const client = { dataDir: "/var/lib/hypercore", grpcBindAddr: "127.0.0.1:8000" };
    assert.equal(await command({ ...layout, ...client, ...given }, io, this), 0);
    return out.join("");
  }

  [Symbol.dispose](): void {
    Deno.removeSync(this.root, { recursive: true });
  }
}

Deno.test("install starts the service once, and keeps the user's settings", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  assert.match(await machine.run(install, { binary, dryRun: true }), /^write \/etc\/default\/hypercore$/m);
  assert.throws(() => machine.read("/etc/default/hypercore"), Deno.errors.NotFound);
  await machine.run(install, { binary, join: "n1:7946" });
  assert.match(machine.read("/etc/default/hypercore"), /^HYPERCORE_JOIN=n1:7946$/m);
  assert.doesNotMatch(machine.read("/etc/default/hypercore"), /^HYPERCORE_(RESPAWN|CLUSTER_BASE_URL)/m);
  const { mode } = Deno.statSync(`${machine.root}/etc/default/hypercore`);
  assert.equal(mode! & 0o777, 0o600, "it can contain tokens and keys");
  assert.match(
    machine.read("/etc/systemd/system/hypercore.service"),
    /^ExecStart=\/usr\/local\/bin\/hypercore agent$/m,
  );
  assert.equal(Deno.statSync(machine.root + EXECUTABLE).mode! & 0o777, 0o755);
  assert.deepEqual(machine.calls, ["daemon-reload", "enable --now hypercore.service"]);
  Deno.writeTextFileSync(`${machine.root}/etc/default/hypercore`, "HYPERCORE_LOG_LEVEL=debug\n");
  assert.match(await machine.run(install, { binary }), /^nothing to change\n/);
  Deno.writeTextFileSync(`${machine.root}/var/lib/hypercore/cluster.keyring`, "");
  await assert.rejects(
    machine.run(install, { binary, join: "n2" }),
    /Cannot join: ".+" is a node already/,
  );
  assert.equal(machine.read("/etc/default/hypercore"), "HYPERCORE_LOG_LEVEL=debug\n");
  assert.equal(machine.calls.length, 2);
});

Deno.test("install gives the agent its proxy, unless the settings decide otherwise", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0"), path = `${machine.root}/etc/default/hypercore`;
  const settings = () => parseEnv(Deno.readTextFileSync(path));
  machine.env = { https_proxy: "ann:s3/cret@proxy.test:3128" };
  await assert.rejects(
    machine.run(install, { binary }),
    /^(?!.*cret).*Cannot use the proxy in "https_proxy"/,
  );
  assert.ok(!existsSync(path));
  machine.env = { https_proxy: "ann:s3'$cret@proxy.test:3128", no_proxy: "*.lan" };
  await machine.run(install, { binary, root: machine.root });
  assert.equal(settings().HTTPS_PROXY, undefined, "a package gets none");
  for (const before of [undefined, "NO_PROXY=own.test\n"]) {
    if (before === undefined) Deno.removeSync(path);
    else Deno.writeTextFileSync(path, before);
    assert.match(await machine.run(install, { binary }), /^the agent will use the proxy proxy.test:3128$/m);
    assert.equal(settings().HTTPS_PROXY, "http://ann:s3%27$cret@proxy.test:3128");
    assert.match(settings().NO_PROXY!, before === undefined ? /,lan$/ : /^own.test,.*,lan$/);
    assert.equal(Deno.statSync(path).mode! & 0o777, 0o600);
  }
  assert.equal(machine.calls.at(-1), "restart hypercore.service");
  assert.match(await machine.run(install, { binary }), /^nothing to change\n/);
  Deno.writeTextFileSync(path, "HTTPS_PROXY=\n");
  assert.match(await machine.run(install, { binary }), /^nothing to change\n/);
});

Deno.test("systemd starts a failed agent again without a limit", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const [unit] = machine.read("/etc/systemd/system/hypercore.service").split("[Service]");
  assert.match(unit, /^StartLimitIntervalSec=0$/m);
});

Deno.test("an executable that cannot be written is named in the error", async () => {
  using machine = new FakeMachine();
  Deno.mkdirSync(`${machine.root}/usr/local`, { recursive: true });
  Deno.writeTextFileSync(`${machine.root}/usr/local/bin`, "not a directory");
  await assert.rejects(
    machine.run(install, { binary: machine.build("1.0.0") }),
    /^CommandError: Cannot write "\/usr\/local\/bin\/hypercore": /,
  );
});

Deno.test("install without systemd only writes files", async () => {
  using machine = new FakeMachine({ hasSystemd: false });
  assert.match(
    await machine.run(install, { binary: machine.build("1.0.0") }),
    /systemd does not run here.* \/etc\/default\/hypercore; exec hypercore agent/,
  );
  assert.deepEqual(machine.calls, []);
});

Deno.test("uninstall removes everything but settings, and can be repeated", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  machine.calls.length = 0;
  await machine.run(uninstall, { force: true as const });
  assert.deepEqual(machine.calls, [
    "disable --now hypercore.service",
    "stop hypercore-shutdown.service hypercore-folders.service",
    "daemon-reload",
  ]);
  const left = [...Deno.readDirSync(`${machine.root}/etc/default`)].map(({ name }) => name);
  assert.deepEqual(left, ["hypercore"]);
  assert.throws(() => machine.read(EXECUTABLE), Deno.errors.NotFound);
  assert.match(await machine.run(uninstall, {}), /^nothing to change\n/);
});

Deno.test("uninstall refuses while a directory is managed, also with --force", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const managedDirectories = `${machine.root}/var/lib/hypercore/covers`,
    place = { application: "blog", path: "/srv/uploads" };
  Deno.mkdirSync(managedDirectories);
  Deno.writeTextFileSync(`${managedDirectories}/cover_1.json`, JSON.stringify({ ...place, isTaken: true }));
  await assert.rejects(
    machine.run(uninstall, { force: true as const }),
    /managed directories: \/srv\/uploads \(blog\); .*--to-docker.*--release-folders/,
  );
  assert.deepEqual([machine.out, machine.isActive], [[], true]);
  Deno.writeTextFileSync(`${managedDirectories}/cover_1.json`, JSON.stringify(place));
  await machine.run(uninstall, { force: true as const });
});

Deno.test("network managers are told to leave our interfaces alone, until uninstall", async () => {
  using machine = new FakeMachine();
  for (const dir of ["NetworkManager", "systemd/network"]) {
    Deno.mkdirSync(`${machine.root}/etc/${dir}`, { recursive: true });
  }
  machine.running.add("NetworkManager.service");
  const files = ["/etc/NetworkManager/conf.d/hypercore.conf", "/etc/systemd/network/00-hypercore.network"];
  const reloads = () => machine.calls.splice(0).filter((call) => call.startsWith("reload"));
  await machine.run(install, { binary: machine.build("1.0.0") });
  assert.match(machine.read(files[0]), /^match-device=interface-name:hc-\*\nmanaged=0$/m);
  assert.match(machine.read(files[1]), /^Name=hc-\*\n\n\[Link\]\nUnmanaged=yes$/m);
  assert.deepEqual(reloads(), ["reload NetworkManager.service"]);
  await machine.run(uninstall, { force: true as const });
  for (const file of files) assert.throws(() => machine.read(file), Deno.errors.NotFound);
  assert.deepEqual(reloads(), ["reload NetworkManager.service"]);
});

Deno.test("install names a chain that is in the way, and the commands that open it", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  // As with Docker. The agent opens this chain itself.
  machine.chains = [{ tool: "iptables-nft", family: "ip", name: "FORWARD" }];
  assert.doesNotMatch(await machine.run(install, { binary }), /firewall|dhcpcd/);
  machine.chains = ["input", "forward"].map((name) => ({ tool: "nft", family: "inet", name }));
  machine.running.add("dhcpcd.service");
  Deno.writeTextFileSync(`${machine.root}/etc/h.toml`, 'cluster-bind-addr = ":9000"\n');
  Deno.writeTextFileSync(`${machine.root}/etc/default/hypercore`, "HYPERCORE_CONFIG=/etc/h.toml\n");
  const out = await machine.run(install, { binary });
  assert.match(out, /chain "forward" of nftables table "inet filter" drops connections between workloads/);
  assert.match(out, /^ +nft 'insert rule inet filter forward oifname "hc-\*" accept'$/m);
  assert.match(out, /for a cluster[^]* input tcp dport \{ 9000, 9001, 7700-7899 \} accept'$/m);
  assert.match(out, /denyinterfaces hc-\*/);
});

Deno.test("upgrade restarts the agent, and returns to the previous executable if the new one fails", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  machine.calls.length = 0;
  machine.broken.add("2.0.0");
  await assert.rejects(
    machine.run(upgrade, { binary: machine.build("2.0.0") }),
    /2\.0\.0 does not start; the previous agent runs again/,
  );
  assert.match(machine.read(EXECUTABLE), /1\.0\.0/);
  assert.deepEqual(machine.calls, ["restart hypercore.service", "restart hypercore.service"]);
  assert.match(
    await machine.run(upgrade, { binary: machine.build("3.0.0") }),
    /upgraded from 1\.0\.0 \(c\) to 3\.0\.0 \(c\)/,
  );
  assert.match(machine.read(EXECUTABLE), /3\.0\.0/);
  assert.deepEqual([...Deno.readDirSync(`${machine.root}/usr/local/bin`)].map(({ name }) => name), [
    "hypercore",
  ]);
});

Deno.test("upgrade finishes one that was killed, and can still return to the version before", async () => {
  using machine = new FakeMachine();
  const [old, binary] = [machine.build("1.0.0"), machine.build("2.0.0")], path = machine.root + EXECUTABLE;
  await machine.run(install, { binary: old });
  const leaveUnfinished = () => {
    Deno.copyFileSync(old, `${path}.previous`);
    Deno.copyFileSync(binary, path);
  };
  leaveUnfinished();
  machine.broken.add("2.0.0");
  await assert.rejects(machine.run(upgrade, { binary }), /does not start; the previous agent runs again/);
  assert.match(machine.read(EXECUTABLE), /1\.0\.0/);
  leaveUnfinished();
  machine.broken.clear();
  assert.match(await machine.run(upgrade, { binary }), /^finished the interrupted upgrade to 2\.0\.0/);
  assert.match(await machine.run(upgrade, { binary }), /is installed already/);
});

Deno.test("only one upgrade of a machine runs at a time", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const { systemctl } = machine, other = { binary: machine.build("3.0.0") };
  machine.systemctl = async (args) => {
    if (args[0] === "restart") {
      await assert.rejects(machine.run(upgrade, other), /another upgrade .* is running/);
    }
    return await systemctl(args);
  };
  await machine.run(upgrade, { binary: machine.build("2.0.0") });
  assert.match(machine.read(EXECUTABLE), /2\.0\.0/);
});

Deno.test("no upgrade, installation or rollback leads to a build that cannot read the data", async () => {
  using machine = new FakeMachine();
  const old = { binary: machine.build("1.0.0") }, { systemctl } = machine;
  await machine.run(install, old);
  machine.broken.add("2.0.0");
  machine.systemctl = (args) => {
    if (args[0] === "restart") Deno.writeTextFileSync(`${machine.root}/var/lib/hypercore/format`, "2\n");
    return systemctl(args);
  };
  await assert.rejects(
    machine.run(upgrade, { binary: machine.build("2.0.0", { data: 2 }) }),
    /does not start; the new executable stays, because it has converted/,
  );
  machine.calls.length = 0;
  const refusal = /Cannot install ".*1\.0\.0": .* it has format 2, and this build reads only up to 1;/;
  await assert.rejects(machine.run(upgrade, old), refusal);
  await assert.rejects(machine.run(install, old), refusal);
  assert.match(machine.read(EXECUTABLE), /2\.0\.0/);
  assert.deepEqual(machine.calls, []);
  assert.match(await machine.run(upgrade, { binary: machine.build("2.0.1", { data: 2 }) }), /upgraded/);
});

Deno.test("a node whose data is too old for a build keeps the one that can read it", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const dataDir = `${machine.root}/var/lib/hypercore`;
  Deno.writeTextFileSync(`${dataDir}/format`, "1\n");
  const files = readdirSync(dataDir);
  machine.calls.length = 0;
  const next = { binary: machine.build("2.0.0", { data: 2, oldest: 2 }) };
  for (const isActive of [true, false]) {
    machine.isActive = isActive;
    await assert.rejects(machine.run(upgrade, next), /reads none before 2, .*volume export/);
    await assert.rejects(machine.run(install, next), /reads none before 2, .*volume export/);
  }
  assert.match(machine.read(EXECUTABLE), /1\.0\.0/);
  assert.deepEqual([machine.calls, readdirSync(dataDir)], [[], files]);
});

Deno.test("upgrade refuses a file that is no hypercore, and changes nothing", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  for (
    const [binary, reason] of [
      ["/bin/true", /does not respond/],
      ["/absent", /No such file/],
      ["/bin/false", /Cannot use/],
    ] as const
  ) {
    const sha256 = existsSync(binary) ? sha256Of(binary) : undefined;
    await assert.rejects(machine.run(upgrade, { binary, sha256 }), reason);
  }
  assert.match(machine.read(EXECUTABLE), /1\.0\.0/);
});

/** Creates an executable that leaves a marker when it runs, and then overwrites the file that it was given as. */
function marking(machine: FakeMachine) {
  const marker = `${machine.root}/marker`;
  const binary = machine.build("2.0.0", {
    more: `touch ${marker}; echo other >${machine.root}/2.0.0; exit\n`,
  });
  const [text, sha256] = [Deno.readTextFileSync(binary), sha256Of(binary)];
  return { binary, text, sha256, hasRun: () => existsSync(marker) };
}

Deno.test("a dry run of upgrade or install does not run the new executable", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const { binary, sha256, hasRun } = marking(machine);
  assert.match(
    await machine.run(upgrade, { binary, dryRun: true }),
    new RegExp(`^write .*\\n.* is ${sha256}\\n$`),
  );
  assert.match(await machine.run(install, { binary, dryRun: true }), /^write \/usr\/local\/bin\/hypercore/);
  assert.equal(hasRun(), false);
  await machine.run(upgrade, { binary });
  assert.equal(hasRun(), true);
});

Deno.test("upgrade --sha256 runs and installs only the bytes with that checksum", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const { binary, text, sha256, hasRun } = marking(machine);
  for (const dryRun of [true, undefined] as const) {
    await assert.rejects(
      machine.run(upgrade, { binary, dryRun, sha256: "0".repeat(64) }),
      new RegExp(`Cannot use ".*2.0.0": its SHA-256 is ${sha256}, not 0{64}`),
    );
  }
  assert.deepEqual([hasRun(), /1\.0\.0/.test(machine.read(EXECUTABLE))], [false, true]);
  await machine.run(upgrade, { binary, sha256 });
  assert.deepEqual([Deno.readTextFileSync(binary), machine.read(EXECUTABLE)], ["other\n", text]);
});

Deno.test("upgrade runs no file that SHA256SUMS does not list", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const { binary, hasRun } = marking(machine);
  Deno.writeTextFileSync(binary, "\n", { append: true });
  await assert.rejects(machine.run(upgrade, { binary }), /its SHA-256 is not in .*SHA256SUMS/);
  Deno.removeSync(`${machine.root}/SHA256SUMS`);
  await assert.rejects(machine.run(upgrade, { binary }), /Cannot verify .* or give --sha256/);
  assert.deepEqual([hasRun(), /1\.0\.0/.test(machine.read(EXECUTABLE))], [false, true]);
});

Deno.test("install --join replaces the address of a machine that has not joined yet", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  await machine.run(install, { binary, join: "n1" });
  const before = machine.read("/etc/default/hypercore");
  await machine.run(install, { binary, join: "n2" });
  assert.equal(machine.read("/etc/default/hypercore"), before.replace("JOIN=n1", "JOIN=n2"));
  assert.equal(machine.calls.at(-1), "restart hypercore.service");
});

Deno.test("install stores the token of HYPERCORE_JOIN_TOKEN, unless --join has one", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  const [token, other] = [`hcj_${"a".repeat(32)}`, `hcj_${"b".repeat(32)}`];
  const lines = () => machine.read("/etc/default/hypercore").match(/^HYPERCORE_JOIN.*/gm);
  machine.env = { HYPERCORE_JOIN_TOKEN: token };
  await assert.rejects(machine.run(install, { binary }), /HYPERCORE_JOIN_TOKEN is set, but no address/);
  assert.deepEqual(machine.calls.filter((call) => /start|enable/.test(call)), []);

  await machine.run(install, { binary, join: `${other}@n1` });
  assert.deepEqual(lines(), [`HYPERCORE_JOIN=${other}@n1`]);
  assert.doesNotMatch(await machine.run(install, { binary, join: "n1,n2", dryRun: true }), /hcj_/);
  assert.doesNotMatch(await machine.run(install, { binary, join: "n1,n2" }), /hcj_/);
  assert.deepEqual(lines(), [`HYPERCORE_JOIN=${token}@n1,n2`]);

  Deno.writeTextFileSync(`${machine.root}/var/lib/hypercore/cluster.keyring`, "");
  assert.match(await machine.run(install, { binary, join: "n1,n2" }), /nothing to change/);
  assert.match(await machine.run(install, { binary }), /nothing to change/);
});

Deno.test("install --advertise-addr sets the address, with the port of the cluster", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  const lines = () => machine.read("/etc/default/hypercore").match(/^HYPERCORE_ADVERTISE_ADDR=.*/gm);
  await machine.run(install, { binary, advertiseAddr: { host: "2001:db8::7" } });
  assert.deepEqual(lines(), ["HYPERCORE_ADVERTISE_ADDR=[2001:db8::7]:7946"]);
  await machine.run(install, { binary, advertiseAddr: { host: "203.0.113.7", port: 17946 } });
  assert.deepEqual(lines(), ["HYPERCORE_ADVERTISE_ADDR=203.0.113.7:17946"]);
  assert.equal(machine.calls.at(-1), "restart hypercore.service");
  assert.match(await machine.run(install, { binary }), /nothing to change/);
});

Deno.test("install sets the ingress, also on an installed node, and keeps it", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  const lines = () => machine.read("/etc/default/hypercore").match(/^HYPERCORE_(FLOATING|ENTRY).*/gm);
  await machine.run(install, { binary, floatingAddress: ["10.0.0.100", "fd00::100"] });
  await machine.run(install, { binary, entryCommand: "/etc/entry" });
  assert.equal(machine.calls.at(-1), "restart hypercore.service");
  assert.match(await machine.run(install, { binary }), /nothing to change/);
  assert.deepEqual(lines(), [
    "HYPERCORE_FLOATING_ADDRESS=10.0.0.100,fd00::100",
    "HYPERCORE_ENTRY_COMMAND=/etc/entry",
  ]);
});

Deno.test("install prints why a join has failed, and its warnings", async () => {
  using machine = new FakeMachine();
  const binary = machine.build("1.0.0");
  machine.status = "warning: a port is closed";
  assert.match(await machine.run(install, { binary }), /warning: a port is closed\nthe agent is ready/);
  machine.status = "Cannot join";
  machine.broken.add("1.0.0");
  machine.running.add("dhcpcd.service");
  await assert.rejects(machine.run(install, { binary, join: "n1" }), /the agent does not start: Cannot join/);
  assert.match(machine.out.join(""), /dhcpcd is active/, "the advice on the network is not lost");
});

Deno.test("beside the Debian package, no command replaces or hides its files", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0"), ...PACKAGE_LAYOUT });
  Deno.mkdirSync(`${machine.root}/var/lib/dpkg/info`, { recursive: true });
  Deno.writeTextFileSync(`${machine.root}/var/lib/dpkg/info/hypercore.list`, "");
  const binary = machine.build("2.0.0");
  assert.match(await machine.run(install, { binary }), /from the package hypercore\nnothing to change/);
  await assert.rejects(machine.run(upgrade, { binary }), /this node needs the package hypercore_VERSION_/);
  await assert.rejects(machine.run(uninstall, {}), /apt-get remove/);
});

Deno.test("a package is not taken for an executable", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  const binary = `${machine.root}/hypercore.deb`;
  Deno.writeTextFileSync(binary, "!<arch>\ndebian-binary");
  await assert.rejects(
    machine.run(install, { binary, dryRun: true }),
    /it is a package; name the release's executable/,
  );
  await assert.rejects(machine.run(upgrade, { binary }), /this node needs the executable hypercore-linux-/);
});

Deno.test("missing programs are reported by their Debian packages", () => {
  const present = [
    "/usr/bin/containerd",
    "/usr/sbin/runc",
    "/usr/libexec/cni/host-local",
    "/sbin/ip",
    "/usr/sbin/iptables",
    "/bin/mount",
    "/usr/bin/perl",
  ];
  assert.deepEqual(missingPackages((path) => present.includes(path)), [
    "nftables",
    "conntrack",
    "rsync",
    "e2fsprogs",
  ]);
  assert.deepEqual(missingPackages((path) => !path.endsWith("/wg"), { needsWireGuard: true }), [
    "wireguard-tools",
  ]);
});

Deno.test("install and upgrade fail if the agent cannot start containers", async () => {
  using machine = new FakeMachine();
  machine.status = "runc cannot start a container";
  const expected = /installed and runs, but cannot run workloads: runc cannot start a container$/;
  await assert.rejects(machine.run(install, { binary: machine.build("1.0") }), expected);
  await assert.rejects(machine.run(upgrade, { binary: machine.build("1.1") }), expected);
  machine.status = "";
  machine.tryContainer = () => Promise.resolve("a test container does not run");
  const binary = machine.build("1.1");
  await assert.rejects(
    machine.run(install, { binary }),
    /installed and runs, but a test container does not run$/,
  );
  machine.tryContainer = () => Promise.resolve("");
  assert.match(await machine.run(install, { binary }), /the agent is ready/);
});

Deno.test("systemd is told when the agent is ready, also at an abstract address", async () => {
  for (const prefix of ["@", Deno.makeTempDirSync()]) {
    const address = `${prefix}/hypercore-${crypto.randomUUID()}`;
    const socket = Deno.listenDatagram({ transport: "unixpacket", path: address.replace("@", "\0") });
    await notifyReady(address);
    assert.equal(new TextDecoder().decode((await socket.receive())[0]), "READY=1");
    socket.close();
    if (prefix !== "@") Deno.removeSync(prefix, { recursive: true });
  }
});

Deno.test("an installation opens no directory to workloads", async () => {
  using machine = new FakeMachine();
  await machine.run(install, { binary: machine.build("1.0.0") });
  assert.equal(machine.read("/var/lib/hypercore/allowed"), "");
});
