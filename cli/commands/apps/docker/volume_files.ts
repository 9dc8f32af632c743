/** Reads the folders of Docker's volumes. `docker cp` would lose ACLs, holes and most extended attributes. */

import { killChild } from "../../../../runtime/lib/command.ts";
import { COMPLETE } from "../../../../runtime/lib/tar_options.ts";
import { CommandError } from "../../../exit.ts";
import { printable } from "../../../output/mod.ts";
import type { DockerVolume } from "./engine.ts";

/** The ids that containers see of those on the disk, in the format of /proc/PID/uid_map. */
export interface IdMaps {
  uid: string;
  gid: string;
}

/** Runs its arguments once its id maps are written. It says when the namespace exists. */
const IN_NAMESPACE = ["unshare", "--user", "--keep-caps", "sh", "-c", 'echo; read -r _ && exec "$@"', "sh"];

/**
 * Returns the maps of an engine with `userns-remap`, whose root folder ends with the first ids; undefined if the ranges are unknown.
 * `subuid` and `subgid` are the texts of the files in /etc.
 */
export function idMapsOf(
  rootDir: string,
  { subuid, subgid }: { subuid: string; subgid: string },
): IdMaps | undefined {
  const [, firstUid, firstGid] = /\/(\d+)\.(\d+)$/.exec(rootDir) ?? [];
  const [uid, gid] = [mapOf(subuid, firstUid), mapOf(subgid, firstGid)];
  return uid === "" || gid === "" ? undefined : { uid, gid };
}

function mapOf(text: string, first: string | undefined): string {
  const ranges = text.split("\n").map((line) => line.trim().split(":"));
  const owner = ranges.find(([, start]) => start !== undefined && start === first)?.[0];
  let inside = 0;
  return ranges.filter(([name]) => name === owner).map(([, start, count]) => {
    inside += Number(count);
    return `${inside - Number(count)} ${start} ${count}\n`;
  }).join("");
}

/** Returns the size of a volume on Docker's disk, bytes. Throws {@linkcode CommandError} if this user cannot read it. */
export async function sizeOf({ Name, Mountpoint }: DockerVolume): Promise<number> {
  try {
    await Array.fromAsync(Deno.readDir(Mountpoint));
  } catch (error) {
    throw new CommandError(
      error instanceof Deno.errors.NotFound
        ? `this machine has no folder ${Mountpoint} of the volume ${Name}; run this command on the machine of Docker's engine`
        : `the folder ${Mountpoint} of the volume ${Name} cannot be read; run this command as root`,
    );
  }
  // Files that disappear meanwhile make du fail, but it still prints the sum.
  const du = new Deno.Command("du", { args: ["--summarize", "--block-size=1", Mountpoint], stderr: "null" });
  return parseInt(new TextDecoder().decode((await du.output()).stdout)) || 0;
}

/**
 * Yields a tar archive of a volume. With `idMaps`, tar runs in such a user namespace, so that the kernel translates the ids of owners,
 * ACLs and capabilities. Throws {@linkcode CommandError}, also if files change meanwhile.
 */
export async function* packVolume(
  { Name, Mountpoint }: DockerVolume,
  { idMaps, signal }: { idMaps?: IdMaps; signal: AbortSignal },
): AsyncGenerator<Uint8Array> {
  const [program, ...args] = [
    ...idMaps ? IN_NAMESPACE : [],
    "tar",
    "--create",
    ...COMPLETE,
    "--warning=no-file-ignored",
    ".",
  ];
  const streams = { stdin: idMaps ? "piped" : "null", stdout: "piped", stderr: "piped" } as const;
  const child = new Deno.Command(program, { args, cwd: Mountpoint, env: { LC_ALL: "C" }, ...streams, signal })
    .spawn();
  const errors = new Response(child.stderr).text();
  try {
    if (idMaps) await mapIds(child, idMaps);
    yield* child.stdout;
    const { code } = await child.status;
    if (code === 0) return;
    const reason = (await errors).split("\n")[0].replace(/^tar: /, "") || `tar exited with code ${code}`;
    throw new CommandError(`Cannot read Docker's volume "${Name}": ${printable(reason)}`);
  } finally {
    killChild(child);
    await Promise.all([child.status, errors]);
  }
}

async function mapIds(child: Deno.ChildProcess, { uid, gid }: IdMaps): Promise<void> {
  const reader = child.stdout.getReader();
  const { done } = await reader.read();
  reader.releaseLock();
  if (done) return;
  await Deno.writeTextFile(`/proc/${child.pid}/uid_map`, uid);
  await Deno.writeTextFile(`/proc/${child.pid}/gid_map`, gid);
  await ReadableStream.from([Uint8Array.of(10)]).pipeTo(child.stdin);
}
