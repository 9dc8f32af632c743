import { fileURLToPath } from "node:url";
import { type CommandRequest, runCommand } from "../../runtime/lib/command.ts";
import { until } from "../support/until.ts";

/** Root directory of the repository. */
export const ROOT = fileURLToPath(new URL("../..", import.meta.url)).replace(/\/$/, "");
/** Path of the script that controls the machine. */
export const VM_SCRIPT = `${ROOT}/tests/machine/vm.sh`;
/** Address of the first machine. */
export const ADDRESS = "10.77.0.2";
/** Address of the host with mirror and registry in the machine's network. */
export const LAN_ADDRESS = "10.77.0.1";

/** Timeout of a command or a wait, long enough for software emulation on a busy host, milliseconds. */
export const TIMEOUT_MS = 1_200_000;

const CONTAINERD_LOG = "/var/lib/hypercore/containerd/containerd.log";

const VM_DIR = Deno.env.get("VM_DIR") ?? `${ROOT}/.tools/machine`;
/** Directory that gets a folder with the logs of each machine. tools/test-machine.sh deletes it if all tests have passed. */
const VM_LOGS = Deno.env.get("VM_LOGS") ?? `${VM_DIR}/logs`;

/** A Debian machine in QEMU, with a package mirror in its network; see vm.sh. */
export class Machine implements AsyncDisposable {
  readonly #servers: Deno.ChildProcess[] = [];
  /** Environment of vm.sh for this machine. */
  readonly env: Record<string, string>;
  readonly address: string;
  /** Debian's name of the CPU: `amd64` or `arm64`. */
  readonly arch: string;

  /** Machines with the same `lan` share an image and a network. The one with `node` 1 creates them; the others only boot. */
  constructor(readonly suite: string, { lan = suite, node = 1, arch = "amd64" } = {}) {
    this.env = { VM_DIR, VM_SUITE: suite, VM_ARCH: arch, VM_LAN: lan, VM_NODE: String(node) };
    this.address = `10.77.0.${node + 1}`;
    this.arch = arch;
  }

  /** Directory with the packages that the machine's mirror offers. */
  get packagesDir(): string {
    return `${VM_DIR}/${this.env.VM_LAN}/mirror`;
  }

  /** Creates and boots the machine. `packages` are those that its mirror offers. */
  async create(packages: readonly string[]): Promise<void> {
    await this.control("image", ...packages);
    await this.control("destroy");
    await this.control("boot");
    this.spawn("busybox", ["httpd", "-f", "-p", `${LAN_ADDRESS}:80`, "-h", this.packagesDir]);
  }

  /** Runs a command of vm.sh, and returns its output. Throws if it fails. */
  control(...args: string[]): Promise<string> {
    return this.onHost(VM_SCRIPT, args);
  }

  /** Runs a shell script as root in the machine, and returns its trimmed output. Throws if a command of it fails. */
  run(script: string): Promise<string> {
    return this.control("run", `set -e\n${script}`);
  }

  /** Copies files of the directory `from` into the machine's directory `to`. */
  async put(names: readonly string[], { from, to }: { from: string; to: string }): Promise<void> {
    const script = 'to=$1; shift; tar -c "$@" | "$0" run "mkdir -p $to && tar -x --no-same-owner -C $to"';
    await this.onHost("sh", ["-c", script, VM_SCRIPT, to, "-C", from, ...names]);
  }

  /** Runs a program outside the machine with {@linkcode env}, and returns its trimmed output. Throws if it fails. */
  async onHost(program: string, args: readonly string[], env: Record<string, string> = {}): Promise<string> {
    const { code, stdout, stderr } = await new Deno.Command(program, {
      args: [...args],
      env: { ...this.env, ...env },
      signal: AbortSignal.timeout(TIMEOUT_MS),
    }).output();
    const [out, err] = [stdout, stderr].map((bytes) => new TextDecoder().decode(bytes).trim());
    if (code !== 0) throw new Error(`${[program, ...args].join(" ")} ended with ${code}:\n${out}\n${err}`);
    return out;
  }

  /** Runs curl in the machine's network. Returns the body of a successful response; undefined after any failure. */
  async curl(port: number, ...args: string[]): Promise<string | undefined> {
    const { code, stdout } = await this.runCommand({
      program: "curl",
      args: ["-fs", "-m", "60", ...args, `http://${this.address}:${port}/`],
      timeoutMs: TIMEOUT_MS,
    });
    return code === 0 ? stdout : undefined;
  }

  /** Waits until a port of the machine serves a page, and returns that. */
  page(port: number): Promise<string> {
    return this.until(`port ${port} serves a page`, () => this.curl(port));
  }

  /** Like {@linkcode until}, with a deadline for an emulated machine. */
  until<T>(what: string, check: () => Promise<T>): Promise<NonNullable<T>> {
    return until(what, check, TIMEOUT_MS / 2);
  }

  /** Runs a program in the machine's network. */
  runCommand = (request: CommandRequest) =>
    runCommand({ ...request, program: "nsenter", args: this.#entering(request.program, request.args) });

  /** Starts a server in the machine's network, which ends with the machine. */
  spawn(program: string, args: readonly string[], options: Deno.CommandOptions = {}): Deno.ChildProcess {
    const server = new Deno.Command("nsenter", { ...options, args: this.#entering(program, args) }).spawn();
    this.#servers.push(server);
    return server;
  }

  #entering(program: string, args: readonly string[]): string[] {
    return [`--net=/run/netns/hcvm-${this.env.VM_LAN}`, "--", program, ...args];
  }

  /**
   * Saves the serial console, the journal of all boots and containerd's log. If the machine does not answer, takes the journal's files
   * from its disk. Prints what it cannot save, because an error would hide that of the test.
   */
  async #saveLogs(): Promise<void> {
    const { VM_LAN, VM_NODE } = this.env;
    const own = `${VM_DIR}/${VM_LAN}${VM_NODE === "1" ? "" : `/node${VM_NODE}`}`;
    const to = `${VM_LOGS}/${VM_LAN}-${VM_NODE}-${new Date().toISOString()}`;
    const report = (error: unknown) => console.log(`cannot save all logs to ${to}: ${error}`);
    const save = async (name: string, script: string) =>
      Deno.writeTextFile(`${to}/${name}`, await this.run(script));
    await Deno.mkdir(to, { recursive: true }).catch(report);
    await Deno.copyFile(`${own}/console`, `${to}/console`).catch(report);
    try {
      await save("journal.txt", "timeout 600 journalctl --output short-precise");
      await save("containerd.log", `cat ${CONTAINERD_LOG} 2>&1 || true`);
    } catch (error) {
      report(error);
      // With -c, debugfs also reads a file system that was not unmounted. `journalctl --directory` reads the result.
      await this.onHost("debugfs", ["-c", "-R", `rdump /var/log/journal "${to}"`, `${own}/disk`]).catch(
        report,
      );
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#saveLogs();
    for (const server of this.#servers) await server[Symbol.asyncDispose]();
    if (!Deno.env.get("VM_KEEP")) await this.control("destroy");
  }
}
