import { createHash } from "node:crypto";
import { CommandError } from "../../exit.ts";
import { printable } from "../../output/printable.ts";

/**
 * Yields the archive of a local image. Exports it with the first of docker, podman and buildah that has the image. If none has it,
 * throws CommandError with a reason for each program.
 */
export async function* savedImage(ref: string, signal: AbortSignal): AsyncGenerator<Uint8Array> {
  const byDocker = yield* output("docker", ["image", "save", ref], signal);
  if (byDocker === undefined) return;
  const reasons = [`docker: ${byDocker}`];
  const dir = await Deno.makeTempDir({ prefix: "hypercore-image-" });
  try {
    // Unlike OCI archives, this format keeps the health check of an image and, unlike Docker's archives, the digests of its layers.
    const save = ["image", "save", "--quiet", "--compress", "--format=docker-dir"];
    const exports = {
      podman: [...save, `--output=${dir}/podman`, ref],
      buildah: ["push", "--quiet", ref, `dir:${dir}/buildah`],
    };
    for (const [program, args] of Object.entries(exports)) {
      let reason = yield* output(program, args, signal);
      if (reason === undefined) {
        await arrange(`${dir}/${program}`);
        // Without --sparse: agents ignore sparse entries, and file systems such as ZFS can report new files as sparse.
        reason = yield* output("tar", ["--create", "--file=-", `--directory=${dir}/${program}`, "."], signal);
      }
      if (reason === undefined) return;
      reasons.push(`${program}: ${reason}`);
    }
    throw new CommandError(`Cannot push "${ref}": ${reasons.join("; ")}`);
  } finally {
    await Deno.remove(dir, { recursive: true });
  }
}

/** Converts an image in podman's directory format, a manifest beside files that are named after their digests, to an OCI layout. */
async function arrange(dir: string): Promise<void> {
  const blobs = `${dir}/blobs/sha256`;
  const names = Array.from(Deno.readDirSync(dir), ({ name }) => name);
  await Deno.mkdir(blobs, { recursive: true });
  for (const name of names) {
    if (/^[0-9a-f]{64}$/.test(name)) await Deno.rename(`${dir}/${name}`, `${blobs}/${name}`);
  }
  const manifest = await Deno.readFile(`${dir}/manifest.json`);
  const hex = createHash("sha256").update(manifest).digest("hex");
  await Deno.rename(`${dir}/manifest.json`, `${blobs}/${hex}`);
  const { mediaType } = JSON.parse(new TextDecoder().decode(manifest));
  const manifests = [{ mediaType, digest: `sha256:${hex}`, size: manifest.length }];
  await Deno.writeTextFile(`${dir}/index.json`, JSON.stringify({ schemaVersion: 2, manifests }));
}

/**
 * Runs a program and yields its output. If the program fails before any output, returns the reason, so that the caller can try
 * another program. Throws CommandError if it fails later.
 */
async function* output(
  program: string,
  args: string[],
  signal: AbortSignal,
): AsyncGenerator<Uint8Array, string | undefined> {
  let child;
  try {
    child = new Deno.Command(program, { args, stdin: "null", stdout: "piped", stderr: "piped", signal })
      .spawn();
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return "not installed";
    throw error;
  }
  const errors = new Response(child.stderr).text();
  let hasOutput = false;
  for await (const chunk of child.stdout) {
    hasOutput = true;
    yield chunk;
  }
  const { code } = await child.status;
  if (code === 0) return undefined;
  const reason = printable((await errors).trim().split("\n").at(-1)!) || `ended with ${code}`;
  if (hasOutput) throw new CommandError(`Cannot push the image: ${program}: ${reason}`);
  return reason;
}
