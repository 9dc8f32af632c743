import { existsSync } from "node:fs";
import { dirname, isAbsolute, join, resolve } from "node:path";
import { RootAccess } from "../../../agent/node/root_access.ts";
import { AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { FileService } from "../../../proto/gen/hypercore/v1/files_pb.ts";
import type { GetProjectResponse, ProjectFile } from "../../../proto/gen/hypercore/v1/project_pb.ts";
import { runCommand } from "../../../runtime/lib/command.ts";
import { ignoreMissing } from "../../../runtime/lib/files.ts";
import { shellWord } from "../../../runtime/lib/text.ts";
import { type Api, apiError, connectApi } from "../../client/mod.ts";
import { fileProblem } from "../../compose/local_files.ts";
import { nameOfFolder } from "../../compose/model/project_files.ts";
import { CommandError, exitCode } from "../../exit.ts";
import { untilInterrupted } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatLines, printable } from "../../output/mod.ts";
import { lastPart, merge, withExtracted } from "../workloads/cp.ts";

/** Folder of a checkout that has the files from outside the project, under their absolute paths. */
const OUTSIDE = ".outside";
/** Arguments of `find` that clear setuid and setgid bits. Unlike Deno, it reaches the files whose names are not UTF-8. */
const CLEAR_SET_ID = "-type f ( -perm -4000 -o -perm -2000 ) -exec chmod ug-s {} +".split(" ");

interface Checkout {
  application: string;
  /** Absolute. */
  folder: string;
  api: Api;
  signal: AbortSignal;
}

/**
 * Runs `hypercore checkout APP [FOLDER]`. Any token that may deploy the application has chosen the paths and contents, so nothing is
 * written outside the new folder.
 */
export async function checkout(
  application: string,
  given: string | undefined,
  options: ClientOptions,
  io: Io,
): Promise<number> {
  const api = connectApi(options, io);
  const action = `Cannot check out "${application}"`;
  const folder = resolve(io.cwd(), given ?? application);
  using interrupt = untilInterrupted(io);
  const { signal } = interrupt;
  const answer = await api.client(AppService).getProject({ application }, { signal })
    .catch(api.failure(action, interrupt));
  const { files, missing } = answer.project!;
  const writeAll = async (folder: string) => {
    for (const file of files) missing.push(...await write(file, { application, folder, api, signal }));
  };
  // Whichever agent is called, the workloads of this machine may have a folder around the new one.
  const isNode = Deno.uid() === 0 && existsSync(options.dataDir);
  try {
    if (isNode) await new RootAccess(options.dataDir, application).createFolder(folder, writeAll);
    else await createFolder(folder, writeAll);
  } catch (error) {
    const reason = error instanceof Deno.errors.AlreadyExists
      ? "it exists; name a new folder"
      : fileProblem(error);
    throw interrupt.error(
      action,
      () => new CommandError(`${action} to "${printable(folder)}": ${printable(reason)}`),
    );
  }
  await io.out(formatLines(reportOf(answer, { application, folder })));
  return exitCode.ok;
}

/** Creates a private folder, and removes it again if `fill` fails. */
async function createFolder(folder: string, fill: (folder: string) => Promise<void>): Promise<void> {
  await Deno.mkdir(folder, { mode: 0o700 });
  try {
    await fill(folder);
  } catch (error) {
    await Deno.remove(folder, { recursive: true });
    throw error;
  }
}

/** Writes a file or folder. Returns what is still missing of it. */
async function write(file: ProjectFile, checkout: Checkout): Promise<string[]> {
  const { path, data, service, uid, gid } = file;
  const { application, folder, api, signal } = checkout;
  const local = isAbsolute(path) ? OUTSIDE + path : path;
  const target = join(folder, local);
  if (local.split("/").includes("..")) throw new Error(`its path "${path}" leaves the project`);
  await makeParents(local, folder);
  const missing = isAbsolute(path) ? [`${path}, outside the project; a copy is ${local}`] : [];
  if (data === undefined) {
    const request = { id: `${application}/${service}`, path: file.target };
    try {
      const archive = api.client(FileService).read(request, { signal, timeoutMs: 0 });
      await unpack(archive, { ...checkout, name: lastPart(file.target), target });
    } catch (error) {
      signal.throwIfAborted();
      return [
        `${path}, which is in a volume (${apiError(`Cannot read it in ${service}`, api, error).message})`,
      ];
    }
  } else if (file.isDirectory) {
    await Deno.mkdir(target, { recursive: true });
    await unpack(ReadableStream.from([{ data }]), { ...checkout, name: ".", target });
  } else {
    const draft = await Deno.makeTempFile({ dir: folder });
    await Deno.writeFile(draft, data);
    await Deno.chmod(draft, file.mode & 0o777);
    if (uid !== undefined) {
      await Deno.chown(draft, uid, gid).catch(() => missing.push(`the owner ${uid}:${gid} of ${path}`));
    }
    await merge(draft, target);
  }
  return missing;
}

/** Creates the folders around a path within `folder`. Throws if an earlier archive has put a link there. */
async function makeParents(path: string, folder: string): Promise<void> {
  for (const name of dirname(path).split("/")) {
    folder = join(folder, name);
    const found = await Deno.lstat(folder).catch(ignoreMissing);
    if (found === undefined) await Deno.mkdir(folder);
    else if (!found.isDirectory) throw new Error(`its path "${path}" leads through a link or file`);
  }
}

/** Puts the entry `name` of an archive at `target`, without setuid bits. */
function unpack(
  archive: AsyncIterable<{ data: Uint8Array }>,
  { name, target, folder, signal }: Checkout & { name: string; target: string },
): Promise<void> {
  const options = { directory: folder, keepsOwners: Deno.uid() === 0, keepsModes: true, signal };
  return withExtracted(archive, options, async (draft) => {
    const args = [draft, ...CLEAR_SET_ID];
    const { code, stderr } = await runCommand({ program: "find", args, timeoutMs: Infinity, signal });
    if (code !== 0) throw new Error(stderr.split("\n")[0]);
    await merge(join(draft, name), target);
  });
}

function reportOf(
  { project, revision, cause }: GetProjectResponse,
  { application, folder }: Pick<Checkout, "application" | "folder">,
): string[] {
  const { dataFolders, missing } = project!;
  const flags = [...nameOfFolder(folder) === application ? [] : ["-p", application], ...project!.arguments];
  return [
    `wrote revision ${revision} of ${application} to ${folder}; it was deployed from ${project!.folder}`,
    ...cause === "deploy"
      ? []
      : [`its latest change was "${cause}"; --dry-run shows whether the files differ`],
    ...dataFolders.length === 0 ? [] : [`the data of ${dataFolders.join(", ")} stays in the cluster`],
    ...missing.map((each) => `missing: ${each}`),
    `whoever may deploy ${application} has chosen these files and links, so read them first`,
    `go on there with: hypercore ${
      [...flags.map((word) => /^[\w./-]+$/.test(word) ? word : shellWord(word)), "up", "--no-build"].join(" ")
    }`,
  ];
}
