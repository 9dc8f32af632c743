import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { sleep } from "../../../runtime/lib/async.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { removeAll, writeAtomically } from "../../../runtime/lib/files.ts";
import { invocation } from "../../e2e/support/deno_args.ts";
import type { LiveAgent, Outcome } from "../../e2e/support/live_agent.ts";
import { LiveCluster, type LiveClusterOptions } from "../../e2e/support/live_cluster.ts";
import { type SshMachine, sshMachine } from "../../e2e/support/ssh_machine.ts";
import { TestLan } from "../../support/lan.ts";
import { makeStateDir } from "../../support/state_dir.ts";

const COMMAND_MS = 600_000;
const POLL_MS = 50;
export const CPU = Deno.build.arch === "x86_64" ? "amd64" : "arm64";
/** The password that sudo asks of the user `careful`. It asks none of `deploy`. */
export const PASSWORD = "open sesame";

/** Stands for systemctl. It passes a restart to the test, with a copy of the installed executable. `$dir` is the machine's directory. */
const SYSTEMCTL = /* sh */ `case $1 in
  show) echo ActiveState=active; ! grep -q '^# useless' "\${dir:?}/running" || echo 'StatusText=runc cannot start a container' ;;
  *restart)
    cp "$(PATH=/usr/local/bin:/usr/bin command -v hypercore)" "$dir/next"
    touch "$dir/restart"
    while [ -e "$dir/restart" ]; do sleep 0.1; done
    [ ! -s "$dir/failure" ] || { cat "$dir/failure" >&2; exit 1; } ;;
esac`;

/** Gives a machine its own /usr, an apt without sources and triggers, and two users with sudo. */
const PREPARE = /* sh */ `set -e
mkdir "\${dir:?}/layers/upper" "$dir/layers/work"
mount -t overlay overlay -o "lowerdir=/usr,upperdir=$dir/layers/upper,workdir=$dir/layers/work" /usr
for folder in /var/cache /var/log /var/lib/apt/lists /var/lib/dpkg/updates; do mount -t tmpfs tmpfs $folder; done
: >/var/lib/dpkg/triggers/File
rm -f /usr/local/bin/hypercore
cp "$dir/bin/systemctl" /usr/bin/systemctl
for user in deploy careful; do useradd --create-home --home-dir /var/lib/$user $user; echo "$user:${PASSWORD}" | chpasswd; done
printf 'Defaults !fqdn\\ndeploy ALL=NOPASSWD: ALL\\ncareful ALL=ALL\\n' >/etc/sudoers.d/test`;

/**
 * Three nodes with sshd, and a laptop. n2 has the Debian package, and the others the executable. Only systemd is a stand-in: at a restart,
 * the test starts the agent from the file that is installed then.
 */
export class InstalledNodes implements AsyncDisposable {
  /** Names of the nodes, once for each restart of their agents. */
  readonly restarts: string[] = [];
  /** Called while a node has no agent during a restart. */
  duringRestart?: (name: string) => Promise<void>;
  /** Called when a node's new agent is ready, before the restart returns. */
  afterRestart?: (name: string) => Promise<void>;
  readonly #machines: SshMachine[] = [];
  #owned?: AsyncDisposableStack;

  private constructor(
    readonly cluster: LiveCluster,
    private readonly dir: string,
    private readonly laptopBundle: string,
  ) {}

  /** Starts the nodes with the release `first`, which the laptop has too. That is the working tree as version 1.0.0 by default. */
  static async start(options: InstalledNodesOptions = {}): Promise<InstalledNodes> {
    const { first: { version, bundle } = { version: "1.0.0" }, flagsOf } = options;
    await using stack = new AsyncDisposableStack();
    const dir = stack.adopt(await makeStateDir("hc-upgrade-"), removeAll);
    await sh(
      `mkdir ${dir}/package
      touch ${dir}/package/components.txt ${dir}/package/hypercore-linux-${CPU}
      SOURCE_DATE_EPOCH=1 ${Deno.execPath()} run -A --no-check tools/release/package.ts ${CPU} ${dir}/package
      dpkg-deb --raw-extract ${dir}/package/*.deb ${dir}/package/files`,
    );
    const first = await release(dir, { name: "first", version, bundle });
    const firstBundle = `${dir}/${version}`;
    const cluster = stack.use(
      await LiveCluster.start(3, { spareHosts: 1, bundle: firstBundle, isUrgent: true, flagsOf }),
    );
    const nodes = new InstalledNodes(cluster, dir, firstBundle);
    const ended = new AbortController();
    for (const index of cluster.agents.keys()) await nodes.#install(index, first);
    const serving = Promise.all(cluster.agents.map((_, index) => nodes.#serveRestarts(index, ended.signal)));
    stack.defer(async () => {
      ended.abort();
      await serving;
    });
    nodes.#owned = stack.move();
    return nodes;
  }

  /** Returns a folder with the files of a release; see {@linkcode ReleaseOptions}. */
  release(options: ReleaseOptions): Promise<string> {
    return release(this.dir, options);
  }

  /** Environment of a client whose ssh logs in to all nodes. */
  get env(): Record<string, string> {
    return this.#machines[0].env;
  }

  /** Starts the command line on the laptop, with the API of n1 over ssh. */
  startOnLaptop(args: readonly string[]): Deno.ChildProcess {
    const api = ["--api", `ssh://root@${TestLan.address(0)}`];
    return this.cluster.lan.hosts[3].spawn(...invocation([...args, ...api], [], this.laptopBundle), {
      env: this.env,
      stdin: "null",
      stdout: "piped",
      stderr: "piped",
    });
  }

  /** Runs a script as root on a node. */
  async login(index: number, script: string): Promise<Outcome> {
    const { code, stdout, stderr } = await this.cluster.lan.hosts[3].runCommand({
      program: "ssh",
      args: ["-q", `root@${TestLan.address(index)}`, "sh"],
      stdin: script,
      env: this.env,
      timeoutMs: COMMAND_MS,
    });
    return { code, out: stdout.replace(/^Welcome/, ""), err: stderr };
  }

  /** Returns how often a node's sshd has accepted a login. */
  logins(index: number): number {
    return Deno.readTextFileSync(`${this.#machines[index].dir}/sshd.log`).split("Accepted publickey").length -
      1;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#owned?.disposeAsync();
  }

  async #install(index: number, first: string): Promise<void> {
    const agent = this.cluster.agents[index], machine = this.#machines[index] = await sshMachine(agent);
    const { dir } = machine, executable = `${first}/hypercore-linux-${CPU}`;
    await Deno.writeTextFile(`${dir}/bin/systemctl`, `#!/bin/sh\ndir=${dir}\n${SYSTEMCTL}\n`);
    await Deno.writeTextFile(`${dir}/default/hypercore`, `HYPERCORE_DATA_DIR=${agent.dataDir}\n`);
    await Deno.writeFile(`${dir}/key.pub`, await Deno.readFile(`${this.#machines[0].dir}/key.pub`));
    await sh(
      `chmod a+rx ${agent.dir} ${dir} ${dir}/key.pub; cp ${executable} ${dir}/running; cp ${executable} ${machine.executable}`,
    );
    // The policy keeps the package from setting up a second agent.
    const install = index === 1
      ? `echo 'exit 101' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d; dpkg --install ${first}/*.deb; rm /usr/sbin/policy-rc.d`
      : `cp ${executable} /usr/local/bin/hypercore`;
    const { code, out, err } = await this.login(index, `dir=${dir}\n${PREPARE}\n${install}`);
    assert.equal(code, 0, out + err);
    const words = invocation([], [], "bundle").flat().length;
    agent.wrapper = ["sh", "-c", `shift ${words}; exec "$0" "$@"`, `${dir}/running`];
  }

  async #serveRestarts(index: number, signal: AbortSignal): Promise<void> {
    const agent: LiveAgent = this.cluster.agents[index], { dir } = this.#machines[index];
    while (await sleep(POLL_MS, signal).then(() => true, () => false)) {
      if (!existsSync(`${dir}/restart`)) continue;
      this.restarts.push(agent.name);
      await agent.end("SIGTERM");
      await Deno.rename(`${dir}/next`, `${dir}/running`);
      await this.duringRestart?.(agent.name);
      const failure = await agent.run().then(() => "", () => "Job for hypercore.service failed\n");
      if (failure === "") await this.afterRestart?.(agent.name);
      await writeAtomically(`${dir}/failure`, failure);
      await Deno.remove(`${dir}/restart`);
    }
  }
}

export interface InstalledNodesOptions extends Pick<LiveClusterOptions, "flagsOf"> {
  first?: Pick<ReleaseOptions, "version" | "bundle">;
}

export interface ReleaseOptions {
  /** Name of the folder. */
  name: string;
  version: string;
  /** Directory with a bundle that has this version. By default, the working tree is built and given the version. */
  bundle?: string;
  /** What is wrong with the agent of the executable, and with that of the package: it ends at once, or takes no workloads. */
  executable?: Fault;
  package?: Fault;
}

type Fault = "broken" | "useless";

/** Writes an executable, a package and their checksums. The executable is a script that runs a bundle, whose proxy differs by version. */
async function release(dir: string, options: ReleaseOptions): Promise<string> {
  const { name, version } = options,
    directory = `${dir}/${name}`,
    bundle = `${dir}/${version}`,
    files = `${dir}/package/files`;
  if (options.bundle !== undefined) await sh(`[ -e ${bundle} ] || cp -rL ${options.bundle} ${bundle}`);
  await sh(`if [ ! -e ${bundle} ]; then
      [ -e ${dir}/bundle ] || HYPERCORE_BUILD=bundle tools/build.sh ${dir}/bundle
      cp -r ${dir}/bundle ${bundle}
      echo '{ "version": "${version}", "commit": "test", "build": "bundled" }' >${bundle}/build.json
      echo '// ${version}' >>${bundle}/proxy.js
    fi`);
  // The flags depend on the bundle's files, so these must exist by now.
  const words = invocation([], [], bundle).flat().map((word) => `'${word}'`).join(" ");
  const write = (path: string, fault?: Fault) => {
    const line = fault === "broken" ? '[ "$1" != agent ] || exit 1' : `# ${fault ?? "good"}`;
    return Deno.writeTextFile(path, `#!/bin/sh\n${line}\nHYPERCORE_EXECUTABLE=$0 exec ${words} "$@"\n`, {
      mode: 0o755,
    });
  };
  await Deno.mkdir(directory);
  await write(`${directory}/hypercore-linux-${CPU}`, options.executable);
  await write(`${files}/usr/bin/hypercore`, options.package);
  await sh(
    `cd ${files}; sed -i 's/^Version: .*/Version: ${version}/' DEBIAN/control; find usr -type f -exec md5sum {} + >DEBIAN/md5sums
    cd ${directory}; dpkg-deb --root-owner-group -Znone --build ${files} .; sha256sum hypercore* >SHA256SUMS`,
  );
  return directory;
}

async function sh(script: string): Promise<void> {
  const request = {
    program: "sh",
    args: ["-ec", script],
    cwd: fileURLToPath(new URL("../../../", import.meta.url)),
    env: Deno.env.toObject(),
    timeoutMs: COMMAND_MS,
  };
  const { code, stderr } = await runCommand(request);
  assert.equal(code, 0, stderr);
}
