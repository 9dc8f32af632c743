import { join } from "node:path";
import { requestedVolumes } from "../../../agent/spec/mounts.ts";
import { groupWith } from "../../../agent/volumes/service_groups.ts";
import { type Application, AppService, type Plan } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { VolumeService } from "../../../proto/gen/hypercore/v1/volume_pb.ts";
import { type Api, apiError, CALL_TIMEOUT_MS } from "../../client/mod.ts";
import type { ComposeApplication, ImageBuild, VolumeSeed } from "../../compose/types.ts";
import { CommandError } from "../../exit.ts";
import type { Interrupt } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { pack } from "../../local_tar.ts";
import { isOwnVariable } from "../../options/settings.ts";
import { printable } from "../../output/mod.ts";
import { pushImage } from "../images/send_images.ts";
import { importVolume } from "../volumes/volume.ts";

/** Parameters for preparing an application's rollout. */
export interface Preparation {
  api: Api;
  action: string;
  application: Application;
  pullPolicy?: string;
  interrupt: Interrupt;
  io: Io;
}

/** Validates the application with a dry run on the agent, then builds images and creates volumes. */
export async function prepare(
  { seeds, builds }: Pick<ComposeApplication, "seeds" | "builds">,
  preparation: Preparation,
): Promise<void> {
  const { api, action, application, pullPolicy, interrupt } = preparation;
  const call = { signal: interrupt.signal, timeoutMs: CALL_TIMEOUT_MS };
  let volumeNodes = {};
  try {
    for await (
      const { event } of api.client(AppService).deploy({ application, pullPolicy, dryRun: true }, call)
    ) {
      if (event.case === "plan") volumeNodes = event.value.volumeNodes;
    }
  } catch (error) {
    throw interrupt.error(action, () => apiError(action, api, error));
  }
  if (builds.length > 0) await build(builds, preparation);
  if (seeds.length > 0) await fillVolumes(seeds, { ...preparation, volumeNodes });
}

/** Builds and pushes images. Adds their digests to the application, so that services with changed images are updated. */
async function build(
  builds: readonly ImageBuild[],
  { api, action, application, interrupt, io }: Preparation,
): Promise<void> {
  const { signal } = interrupt;
  try {
    const builder = await findBuilder(signal);
    for (const each of builds) {
      await buildImage(each, { builder, io, signal });
      const [image] = await pushImage(each.image, { api, interrupt, io });
      for (const { template } of application.services) {
        if (template!.imageRef === each.image) template!.imageDigest = image.digest;
      }
    }
  } catch (error) {
    if (error instanceof CommandError || !signal.aborted) throw error;
    throw interrupt.error(action, () => new CommandError(action));
  }
}

/** Programs that build images from a Dockerfile, in order of preference. */
const BUILDERS = ["docker", "podman", "buildah"];

/**
 * Returns the first builder that is usable on this machine. If there is none, throws CommandError with a reason for each builder.
 */
async function findBuilder(signal: AbortSignal): Promise<string> {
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

/** Maximum number of local files whose time of change is compared with that of their volume. */
const MAX_CHECKED = 10_000;

/**
 * Creates the volumes that are initialized from local folders, unless they exist. Each volume is created on the node with another
 * volume of its group. If there is none, it is created on the node that the dry run has planned for it.
 */
async function fillVolumes(
  seeds: readonly VolumeSeed[],
  { api, application, interrupt, io, volumeNodes }: Preparation & Pick<Plan, "volumeNodes">,
): Promise<void> {
  const { signal } = interrupt;
  const listed = await api.client(VolumeService).list({}, { signal })
    .catch(api.failure("Cannot list the volumes"));
  // A deleted volume whose backups remain is listed without a node.
  const volumes = listed.volumes.filter(({ node }) => node !== "");
  const nodes = new Map(volumes.map(({ name, node }) => [name, node]));
  for (const { volume, folder } of seeds) {
    const existing = volumes.find(({ name }) => name === volume);
    if (existing !== undefined) {
      if (hasNewerFile(folder, Number(existing.createdAtMs))) {
        await io.err(
          `note: ${
            printable(folder)
          } has files that are newer than the volume ${volume}, which keeps its own; ` +
            "`hypercore cp` copies files into a service\n",
        );
      }
      continue;
    }
    await io.err(`creating volume ${volume} from ${printable(folder)}\n`);
    const group = groupWith(
      [volume],
      application.services.map(({ template }) => template!),
      requestedVolumes,
    );
    const wanted = group.volumes.map((name) => nodes.get(name)).find((node) => node !== undefined) ??
      volumeNodes[volume];
    const archive = pack(folder, { name: ".", isDirectory: true, keepsOwners: true, signal });
    nodes.set(volume, await importVolume({ name: volume, node: wanted, archive }, { api, interrupt }));
  }
}

/** Reports whether a folder has a file that was changed after `sinceMs`. Checks up to {@linkcode MAX_CHECKED} files. */
function hasNewerFile(folder: string, sinceMs: number): boolean {
  let left = MAX_CHECKED;
  const visit = (path: string): boolean =>
    Deno.readDirSync(path).some(({ name, isDirectory }) => {
      if (left-- <= 0) return false;
      const entry = join(path, name);
      return isDirectory ? visit(entry) : (Deno.lstatSync(entry).mtime?.getTime() ?? 0) > sinceMs;
    });
  try {
    return visit(folder);
  } catch {
    return false; // another user's folder, or one in which a program deletes files
  }
}
