import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { dirname, join } from "node:path";
import { checkDataFormat } from "../../../agent/node/data_format.ts";
import { AbortScope } from "../../../runtime/lib/async.ts";
import { sha256Hex } from "../../../runtime/lib/digests.ts";
import { reasonOf } from "../../../runtime/lib/errors.ts";
import { decodeText } from "../../../runtime/lib/text_files/decode.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import type { VersionInfo } from "../../version.ts";

/**
 * Timeout of `version --json`, in milliseconds. It matches systemd's start timeout for the agent, because a
 * self-extracting executable unpacks itself on first start. On a slow, busy machine that has taken more than
 * a minute.
 */
const START_TIMEOUT_MS = 300_000;

/** The release file that lists the checksums of the other release files. */
export const SUMS_FILE = "SHA256SUMS";

/**
 * Runs an executable to get its version and commit. Throws {@linkcode CommandError} if it is not Hypercore or
 * does not run on this machine. `shown` is the path to show in error messages.
 */
export async function versionOf(path: string, shown = path): Promise<string> {
  const { version, commit } = await askVersion(path, shown);
  return `${version} (${commit})`;
}

/**
 * Checks that an executable supports the format of a data directory. Throws {@linkcode CommandError} if not,
 * or if {@linkcode versionOf} would throw.
 */
export async function checkReadsData(
  path: string,
  { dataDir, shown = path }: { dataDir: string; shown?: string },
): Promise<void> {
  const { formats, oldestFormats = formats } = await askVersion(path, shown);
  try {
    await checkDataFormat(dataDir, { oldest: oldestFormats?.data ?? 0, newest: formats?.data ?? 0 });
  } catch (cause) {
    throw new CommandError(`Cannot install "${shown}": ${reasonOf(cause)}`, 1, { cause });
  }
}

async function askVersion(path: string, shown: string): Promise<Partial<VersionInfo>> {
  let reason = 'it does not respond to "version --json" as Hypercore does';
  using deadline = new AbortScope([], { timeoutMs: START_TIMEOUT_MS });
  const { signal } = deadline;
  try {
    const command = new Deno.Command(path, {
      args: ["version", "--json"],
      stdin: "null",
      signal,
    });
    const { success, stdout, stderr } = await command.output();
    if (success) {
      const info = JSON.parse(new TextDecoder().decode(stdout)) as Partial<VersionInfo>;
      if (typeof info.version === "string") return info;
    }
    reason = new TextDecoder().decode(stderr).split("\n")[0] || reason;
  } catch (error) {
    if (!(error instanceof SyntaxError)) reason = (error as Error).message;
  }
  if (signal.aborted) {
    reason = `it has not started in ${START_TIMEOUT_MS / 1_000} s; try again when the machine is less busy`;
  }
  throw new CommandError(`Cannot use "${shown}": ${reason}`);
}

/** Content of an executable or a package. It is read once, so that a later change of the file cannot affect what is run and installed. */
export interface Candidate {
  bytes: Uint8Array;
  /** SHA-256 of the bytes, in lower-case hex. */
  sha256: string;
}

/** Reports whether a path names a Debian package. */
export function isPackageFile(path: string): boolean {
  return path.endsWith(".deb");
}

/**
 * Reads an executable without running it. Throws {@linkcode CommandError} if the file is unreadable or is a
 * Debian package.
 */
export async function readCandidate(path: string): Promise<Candidate> {
  if (!isPackageFile(path)) return await readContent(path);
  throw new CommandError(
    `Cannot use "${path}": it is a package; name the release's executable, hypercore-linux-…`,
  );
}

/** Reads an executable or a package. Throws {@linkcode CommandError} if its SHA-256 is not `expected`. */
export async function readContent(path: string, expected?: string): Promise<Candidate> {
  try {
    if (!(await Deno.stat(path)).isFile) throw new Error("it is not a file");
    const bytes = await Deno.readFile(path);
    const sha256 = sha256Hex(bytes);
    if (expected === undefined || sha256 === expected) return { bytes, sha256 };
    throw new Error(`its SHA-256 is ${sha256}, not ${expected}; get the file again`);
  } catch (cause) {
    throw new CommandError(`Cannot use "${path}": ${(cause as Error).message}`, 1, { cause });
  }
}

/**
 * Reads an executable or a package, and verifies its SHA-256. The checksum must equal `expected` or, if that
 * is not given, appear anywhere in the SHA256SUMS file beside it. Throws {@linkcode CommandError} otherwise.
 */
export async function readVerified(path: string, expected?: string): Promise<Candidate> {
  const candidate = await readContent(path, expected);
  if (expected !== undefined) return candidate;
  const list = join(dirname(path), SUMS_FILE);
  const sums = await Deno.readFile(list).then(decodeText, (cause) => {
    const reason = cause instanceof Deno.errors.NotFound ? `there is no ${list}` : cause.message;
    throw new CommandError(
      `Cannot verify "${path}": ${reason}; download that file from the release, or give --sha256`,
      1,
      { cause },
    );
  });
  if (new RegExp(`^${candidate.sha256} `, "mi").test(sums)) return candidate;
  throw new CommandError(`Cannot use "${path}": its SHA-256 is not in ${list}; get both files again`);
}

/**
 * Writes a file to a new private directory in `parent`. Disposing the result removes the directory. Throws
 * {@linkcode CommandError}.
 */
export async function stage(
  { bytes }: Candidate,
  parent: string,
  name = "hypercore",
): Promise<{ path: string } & AsyncDisposable> {
  await using undo = new AsyncDisposableStack();
  try {
    const directory = await Deno.makeTempDir({ dir: parent, prefix: ".hypercore-" });
    undo.defer(() => Deno.remove(directory, { recursive: true }));
    const path = join(directory, name);
    await Deno.writeFile(path, bytes, { mode: 0o700 });
    return Object.assign(undo.move(), { path });
  } catch (cause) {
    throw new CommandError(`Cannot write to "${parent}": ${(cause as Error).message}`, 1, { cause });
  }
}

/** Returns the path of this program's executable. Throws {@linkcode CommandError} if the program runs from a source checkout or the npm package. */
export function ownExecutable(io: Pick<Io, "env">, build: string): string {
  if (build === "compiled") return Deno.execPath();
  if (build === "npm") {
    throw new CommandError(
      "Cannot install this program: the npm package is only a client; name the release's hypercore-linux-amd64 or hypercore-linux-arm64 with --binary",
    );
  }
  // In the self-extracting build, the launcher sets this variable to the path of the executable.
  const path = io.env("HYPERCORE_EXECUTABLE");
  if (path !== undefined) return Deno.realPathSync(path);
  throw new CommandError(
    'Cannot install from a source checkout: run "make build", or name an executable with --binary',
  );
}

/** Reports whether two files have the same content. */
export async function isSameFile(path: string, other: string): Promise<boolean> {
  if (!existsSync(other) || Deno.statSync(path).size !== Deno.statSync(other).size) return false;
  const [a, b] = await Promise.all([Deno.readFile(path), Deno.readFile(other)]);
  return Buffer.compare(a, b) === 0;
}
