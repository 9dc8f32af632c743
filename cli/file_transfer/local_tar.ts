import { inLargeChunks, TAR_RECORD_SIZE } from "../../runtime/lib/chunks.ts";
import { killChild } from "../../runtime/lib/command.ts";
import { printable } from "../output/mod.ts";

/** Command prefix that removes CAP_MKNOD, so that tar cannot create device nodes from a workload's archive. */
const WITHOUT_DEVICES = ["setpriv", "--bounding-set=-mknod"];

export interface ExtractOptions {
  /**
   * Whether files keep the owners and permissions from the archive. Otherwise they belong to the current user, whose umask applies.
   */
  keepsOwners: boolean;
  /** Whether extracted files keep the permissions from the archive even if `keepsOwners` is false. */
  keepsModes?: boolean;
  signal: AbortSignal;
}

/** Extracts a tar archive into an empty directory. Throws an Error with the reason. */
export async function extract(
  archive: AsyncIterable<{ data: Uint8Array }>,
  directory: string,
  { keepsOwners, keepsModes, signal }: ExtractOptions,
): Promise<void> {
  const kept = ["--same-owner", "--same-permissions", "--numeric-owner"];
  const owners = keepsOwners
    ? kept
    : ["--no-same-owner", keepsModes ? "--same-permissions" : "--no-same-permissions"];
  const args = ["tar", "--extract", "--file=-", TAR_RECORD_SIZE, `--directory=${directory}`, ...owners];
  const child = run(Deno.uid() === 0 ? [...WITHOUT_DEVICES, ...args] : args, { stdin: "piped", signal });
  const errors = new Response(child.stderr).text();
  const writer = child.stdin.getWriter();
  try {
    for await (const { data } of archive) await writer.write(data);
    await writer.close();
  } catch (error) {
    // BrokenPipe means that tar exited before it read all input. The reason is on its standard error.
    if (!(error instanceof Deno.errors.BrokenPipe)) {
      killChild(child);
      await Promise.all([child.status, errors, writer.abort().catch(() => {})]); // Ignore errors of `abort`, which fails if tar has already exited.
      throw error;
    }
  }
  check(await child.status, await errors);
}

export interface PackOptions {
  /**
   * Name that the packed file or directory gets in the archive. With ".", a directory's content is at the top
   * level of the archive.
   */
  name: string;
  isDirectory: boolean;
  /** Whether files keep their owners; otherwise they belong to root. */
  keepsOwners: boolean;
  signal: AbortSignal;
}

/** Yields a tar archive of a file or directory. Throws an Error with the reason if a part could not be read. */
export async function* pack(
  source: string,
  { name, isDirectory, keepsOwners, signal }: PackOptions,
): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const owners = keepsOwners ? ["--numeric-owner"] : ["--numeric-owner", "--owner=0", "--group=0"];
  const [, directory, file] = isDirectory ? ["", source, "."] : /^(.*?)([^/]+)$/s.exec(source)!;
  // The flag S excludes the targets of symbolic links from the renaming.
  const renamed = `--transform=s,${isDirectory ? "^\\." : ".*"},${name.replace(/[\\&,]/g, "\\$&")},S`;
  const child = run([
    ...[
      "tar",
      "--create",
      "--file=-",
      TAR_RECORD_SIZE,
      "--sparse",
      `--directory=${directory || "."}`,
      ...owners,
    ],
    ...name === file ? [] : [renamed],
    `--add-file=${file}`,
  ], { stdin: "null", signal });
  yield* outputOf(child);
}

async function* outputOf(child: Deno.ChildProcess): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const errors = new Response(child.stderr).text();
  try {
    yield* inLargeChunks(child.stdout, { fills: true });
    check(await child.status, await errors);
  } finally {
    killChild(child);
    await child.status;
  }
}

function run(
  [program, ...args]: readonly string[],
  { stdin, signal }: { stdin: "piped" | "null"; signal: AbortSignal },
): Deno.ChildProcess {
  const command = { args, env: { LC_ALL: "C" }, stdin, stdout: "piped", stderr: "piped", signal } as const;
  return new Deno.Command(program, command).spawn();
}

/** Throws an Error if tar has failed. Exit code 1 only means that files changed while tar read them. */
function check({ code }: Deno.CommandStatus, errors: string): void {
  if (code <= 1) return;
  throw new Error(printable(errors.split("\n")[0].replace(/^tar: /, "")) || `tar exited with code ${code}`);
}
