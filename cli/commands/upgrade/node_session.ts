import { reasonOf } from "../../../runtime/lib/errors.ts";
import { commandLine } from "../../../runtime/lib/wording/command_line.ts";
import { readHidden } from "../../input.ts";
import type { Io } from "../../io.ts";
import { printable } from "../../output/mod.ts";
import { type Login, makeUploadDirectory } from "../../client/ssh_login.ts";
import type { Candidate } from "../install/executable.ts";
import { executablePath, PACKAGE_LAYOUT } from "../install/layout.ts";

/** Number of attempts to learn the outcome of a node's upgrade, and the pause between them in milliseconds. */
const [MAX_ATTEMPTS, RETRY_MS] = [12, 5_000];
/** Maximum length of a message that a node reports during an upgrade. */
const MAX_MESSAGE = 1_000;

/** Names under which `node prepare-upgrade` saves the installed version. */
export const SAVED = { executable: "previous", package: "previous.deb" } as const;

/** The error message of a node on which another upgrade is already running. */
export const BUSY = "another upgrade of this node is running; try again when it has finished";

/** Output of `node describe-installation`. */
export interface Description {
  nodeId: string;
  nodeName: string;
  /** Version and commit of the installed executable. */
  version: string;
  /** The node's operating system and CPU, such as `linux/x86_64`. */
  platform: string;
  isPackage: boolean;
  /** Checksum of the installed executable, in hex; empty if the upgrade to it was interrupted. */
  sha256: string;
}

/** Output of `node prepare-upgrade`. */
export interface Preparation {
  /** Version and commit of the executable or package to which the node will be upgraded. */
  version: string;
  /** Whether the node already has the new version installed. */
  isDone: boolean;
}

/** The result of an upgrade on a node. `message` is the error or warning, if any. */
export interface Outcome {
  isOk: boolean;
  message: string;
}

export interface SessionOptions {
  /** Name of the machine in messages. */
  label: string;
  /** Value of `--prefix`, the directory under which Hypercore is installed on the machine. */
  prefix: string;
  io: Io;
  signal: AbortSignal;
}

/**
 * Runs the steps of an upgrade on one machine. Call the methods in the order in which they are declared. The
 * steps run as root, using the Hypercore version that is installed there. No text from the cluster or the
 * machine ever becomes part of a script. Failures throw an Error.
 */
export class NodeSession implements AsyncDisposable {
  /**
   * The shell command that runs a script from standard input as root, and the sudo password line to send
   * before the script.
   */
  #root = { shell: "sh", password: "" };
  #description?: Description;
  #upload?: { folder: { path: string } & AsyncDisposable; fileFlags: string };

  constructor(private readonly login: Login, private readonly options: SessionOptions) {}

  /**
   * Logs in, and returns a description of the installation. Prompts for the sudo password if needed, and
   * sends that password only to this machine.
   */
  async describe(): Promise<Description> {
    const { label, io, signal } = this.options;
    if (await this.login.run("id -u", { signal }) !== "0") {
      // -k ignores sudo's cached credentials, which could expire during the upgrade.
      this.#root.shell = "sudo -k -n sh";
      await this.login.run("sudo -k -n sh -c :", { signal }).catch(async (cause) => {
        // sudo and sudo-rs have different words for a missing password, and no exit code of its own for it.
        const hasSudo = () => this.login.run("command -v sudo", { signal }).then(() => true, () => false);
        if (!io.stdinIsTerminal || !await hasSudo()) {
          throw new Error(`${reasonOf(cause)}; log in as root, or allow sudo without a password`, { cause });
        }
        const password = `${await readHidden(`password for sudo on ${label}: `, io)}\n`;
        this.#root = { shell: 'sudo -k -S -p "" sh', password };
        await this.login.run(`${this.#root.shell} -c :`, { input: password, signal });
      });
    }
    const line = await this.#asRoot(this.#hypercore("node describe-installation"));
    const example = { nodeId: "", nodeName: "", version: "", platform: "", isPackage: false, sha256: "" };
    return this.#description = parseLike(example, line);
  }

  /**
   * Uploads the new executable or package to the node, and has the node test it. Changes nothing outside the
   * upload directory.
   */
  async prepare({ bytes, sha256 }: Candidate): Promise<Preparation> {
    const { label, io, signal } = this.options;
    const folder = await makeUploadDirectory(this.login, { io, signal, machine: label });
    const file = `${folder.path}/hypercore${this.#description!.isPackage ? ".deb" : ""}`;
    this.#upload = { folder, fileFlags: commandLine`--binary ${file} --sha256 ${sha256}` };
    await this.login.run(commandLine`cat >${file}`, { input: bytes, signal });
    const line = await this.#asRoot(this.#hypercore(`node prepare-upgrade ${this.#upload.fileFlags}`));
    return parseLike({ version: "", isDone: false }, line);
  }

  /**
   * Upgrades the remote node with the uploaded release file, and returns the outcome. Throws only if the
   * outcome is unknown.
   */
  upgrade(): Promise<Outcome> {
    return this.#runToEnd("upgrade", this.#hypercore(`upgrade ${this.#upload!.fileFlags}`));
  }

  /**
   * Rolls back a node's upgrade by reinstalling the saved previous version of Hypercore. Skips that if the
   * version is still installed, or can no longer read the node's data. Throws only if the outcome is unknown.
   */
  restore(): Promise<Outcome> {
    const { path } = this.#upload!.folder;
    const saved = SAVED[this.#description!.isPackage ? "package" : "executable"];
    return this.#runToEnd(
      "restore",
      this.#hypercore(commandLine`upgrade --binary ${path}/${saved}`, `${path}/${SAVED.executable}`),
    );
  }

  /** Removes the directory on the node into which the release file was uploaded. */
  async [Symbol.asyncDispose](): Promise<void> {
    const directory = this.#upload?.folder;
    this.#upload = undefined;
    await directory?.[Symbol.asyncDispose]();
  }

  /**
   * Runs a script on the node exactly once, detached from the ssh session. A lost connection or Ctrl-C thus
   * cannot kill an upgrade after it has replaced the executable and before it could roll back. A retry only
   * waits for the outcome of the first attempt.
   */
  async #runToEnd(name: string, script: string): Promise<Outcome> {
    const { label, io, signal } = this.options;
    const job = `${this.#upload!.folder.path}/${name}`;
    const once = `[ -e ${job}.code ] || { (${script}) >/dev/null 2>${job}.err; echo $? >${job}.code; }`;
    const waiting = commandLine`setsid --fork --wait flock ${job}.lock sh -c ${once} >/dev/null 2>&1; ` +
      commandLine`code=$(cat ${job}.code) && echo "$code $(tail -n 1 ${job}.err)"`;
    for (let attempt = 1;; attempt++) {
      try {
        const [code, ...words] = (await this.#asRoot(waiting)).split(" ");
        const message = printable(words.join(" ").replace(/^hypercore: /, ""), MAX_MESSAGE);
        return {
          isOk: code === "0",
          message: message || (code === "0" ? "" : `it exited with code ${printable(code)}`),
        };
      } catch (error) {
        if (signal.aborted || attempt === MAX_ATTEMPTS) throw error;
        if (attempt === 1) {
          await io.err(`lost contact with ${label}; reconnecting to get the result of its upgrade\n`);
        }
        await io.sleep(RETRY_MS, signal);
      }
    }
  }

  /**
   * Returns a script that runs the installed executable, or `executable` if given, against the agent on the
   * same machine.
   */
  #hypercore(args: string, executable = '"$hypercore"'): string {
    const { prefix } = this.options;
    const installed = executablePath({ ...PACKAGE_LAYOUT, prefix });
    return commandLine`unset HYPERCORE_API HYPERCORE_TOKEN; hypercore=${installed}; ` +
      `[ -e "$hypercore" ] || [ ! -e ${executablePath(PACKAGE_LAYOUT)} ] || hypercore=${
        executablePath(PACKAGE_LAYOUT)
      }; ` +
      `${executable} ${args} ${commandLine`--prefix ${prefix}`}`;
  }

  /**
   * Runs a script as root. The script is sent on standard input, so that its quotes need not survive the
   * user's login shell.
   */
  #asRoot(script: string): Promise<string> {
    const { shell, password } = this.#root;
    return this.login.run(shell, {
      input: `${password}{ ${script}; } </dev/null\n`,
      signal: this.options.signal,
    });
  }
}

/** Parses a line of JSON, and throws unless it has all fields of `example` with the same types. */
function parseLike<T extends object>(example: T, line: string): T {
  try {
    const value = JSON.parse(line);
    if (Object.entries(example).every(([key, each]) => typeof value?.[key] === typeof each)) return value;
  } catch (error) {
    if (!(error instanceof SyntaxError)) throw error;
  }
  throw new Error(`hypercore on that machine printed the unexpected line "${printable(line)}"`);
}
