import type { ImageBuild } from "../../compose/types.ts";
import { CommandError } from "../../exit.ts";
import type { Io } from "../../io.ts";
import { isOwnVariable } from "../../own_variables.ts";
import { printable } from "../../output/printable.ts";

/** Programs that build images from a Dockerfile, in order of preference. */
const BUILDERS = ["docker", "podman", "buildah"];

/**
 * Returns the first builder that is usable on this machine. If there is none, throws CommandError with a reason for each builder.
 */
export async function findBuilder(signal: AbortSignal): Promise<string> {
  const reasons: string[] = [];
  for (const program of BUILDERS) {
    try {
      // `docker version` fails if the daemon does not run.
      const command = new Deno.Command(program, { args: ["version"], stdin: "null", signal });
      const { success, stderr } = await command.output();
      if (success) return program;
      const last = new TextDecoder().decode(stderr).trim().split("\n").at(-1)!;
      reasons.push(`${program}: ${printable(last)}`);
    } catch (error) {
      if (!(error instanceof Deno.errors.NotFound)) throw error;
      reasons.push(`${program}: not installed`);
    }
  }
  throw new CommandError(
    `Cannot build images: docker, podman or buildah is needed here (${reasons.join("; ")})`,
  );
}

/** Builds an image. Prints the builder's output to standard error. Throws CommandError if the build fails. */
export async function buildImage(
  { image, arguments: args, dockerfile }: ImageBuild,
  { builder, io, signal }: { builder: string; io: Pick<Io, "err" | "environment">; signal: AbortSignal },
): Promise<void> {
  const inherited = Object.entries(io.environment()).filter(([name]) => !isOwnVariable(name));
  const child = new Deno.Command(builder, {
    args: ["build", ...args],
    clearEnv: true,
    // For podman and buildah. Without the layer cache, each build would produce a new digest, so that each deployment would replace
    // all replicas. Without Docker's format, they ignore HEALTHCHECK and SHELL.
    env: { ...Object.fromEntries(inherited), BUILDAH_LAYERS: "true", BUILDAH_FORMAT: "docker" },
    stdin: dockerfile === undefined ? "null" : "piped",
    stdout: "piped",
    stderr: "piped",
    signal,
  }).spawn();
  const print = async (stream: ReadableStream<Uint8Array>) => {
    for await (const text of stream) await io.err(text);
  };
  const write = async (text: string) => {
    const writer = child.stdin.getWriter();
    // Ignore write errors: a builder that exits early prints the reason itself.
    await writer.write(new TextEncoder().encode(text)).then(() => writer.close()).catch(() => {});
  };
  await Promise.all([
    print(child.stdout),
    print(child.stderr),
    dockerfile === undefined ? undefined : write(dockerfile),
  ]);
  const { code } = await child.status;
  if (code !== 0) throw new CommandError(`Cannot build "${image}": ${builder} ended with ${code}`);
}
