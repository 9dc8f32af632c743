import { type Application, AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { hasProc } from "../../../../runtime/lib/processes.ts";
import { readMountTable } from "../../../../runtime/volumes/mount_table.ts";
import { type Api, apiError, CALL_TIMEOUT_MS } from "../../../client/mod.ts";
import type { ImageBuild } from "../../../compose/types.ts";
import { CommandError } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import type { ClientOptions } from "../../../options/mod.ts";
import { isOwnVariable } from "../../../options/settings.ts";
import { printable } from "../../../output/mod.ts";
import { buildahArguments } from "./buildah_arguments.ts";
import { withPlatform } from "./platform.ts";
import { BuildInputs, type StagedBuild } from "../consent/build_inputs.ts";
import type { DeployFields } from "../deployment/deployment.ts";
import type { NotePrinter } from "../deployment/notes.ts";
import type { Interrupt } from "../../../interrupt.ts";

/** Parameters for preparing an application's rollout. */
export interface Preparation extends DeployFields {
  api: Api;
  interrupt: Interrupt;
  action: string;
  application: Application;
  /** Names of the services to deploy. Empty means all services. */
  services?: string[];
  copies?: number;
  minCopies?: number;
  /**
   * Host paths of bind mounts that the command will create or allow before it deploys, so that the validation
   * need not find them yet. See `DeployRequest.pending_paths`.
   */
  pendingPaths?: string[];
  /**
   * Permissions, such as "host-network", that the command will grant to the application before it deploys.
   * The validation assumes that they exist. See `DeployRequest.pending_grants`.
   */
  pendingGrants?: string[];
  /** See `DeployRequest.allows_shared_writes`. */
  allowsSharedWrites?: boolean;
  notes: NotePrinter;
  io: Io;
}

/**
 * Has the agent validate the application, and throws if it is rejected. Returns the planned node of each new
 * volume, by volume name, and whether all services stay as they are. For `onlyConverts`, see `DeployRequest.only_converts`.
 */
export async function validate(
  preparation: Preparation,
  { onlyConverts = false } = {},
): Promise<{ volumeNodes: Record<string, string>; isUnchanged: boolean }> {
  const { api, action, application, services, pullPolicy, keepsBuilds, copies, takeOver, interrupt } =
    preparation;
  const call = { signal: interrupt.signal, timeoutMs: onlyConverts ? 0 : CALL_TIMEOUT_MS };
  let volumeNodes = {};
  let isUnchanged = false;
  try {
    for await (
      const { event } of api.client(AppService).deploy(
        {
          application,
          services,
          pullPolicy,
          keepsBuilds,
          copies,
          minCopies: preparation.minCopies,
          takeOver,
          onlyConverts,
          pendingPaths: preparation.pendingPaths,
          pendingGrants: preparation.pendingGrants,
          allowsSharedWrites: preparation.allowsSharedWrites,
          dryRun: !onlyConverts,
        },
        call,
      )
    ) {
      if (event.case !== "plan") continue;
      volumeNodes = event.value.volumeNodes;
      isUnchanged = event.value.changes.every((change) => change.action === "keep");
    }
  } catch (error) {
    throw interrupt.error(action, () => apiError(action, api, error));
  }
  return { volumeNodes, isUnchanged };
}

/** Builds and pushes images. Adds their digests to the application, so that services with changed images are updated. */
export async function build(
  builds: readonly ImageBuild[],
  { api, action, application, interrupt, notes, options, io }:
    & Pick<
      Preparation,
      "api" | "action" | "application" | "interrupt" | "notes" | "io"
    >
    & { options: ClientOptions },
): Promise<void> {
  const { signal } = interrupt;
  try {
    const builder = await findBuilder(signal);
    await using inputs = await BuildInputs.open(builds, { options, api, io });
    for (const each of builds) {
      const targeted = { ...each, arguments: await withPlatform(each, { api, application, signal }) };
      await buildImage(await inputs.stage(targeted, { ...builder, signal }), { builder, notes, io, signal });
      // Imported on demand, because its tar library would slow down each `up` and `run`.
      const { pushImage } = await import("../../images/send_images.ts");
      const [image] = await pushImage(each.image, { api, interrupt, io });
      for (const { template } of application.services) {
        if (template.imageRef === each.image) template.imageDigest = image.digest;
      }
    }
  } catch (error) {
    if (error instanceof CommandError || !signal.aborted) throw error;
    throw interrupt.error(action, () => new CommandError(action));
  }
}

/** Programs that build images from a Dockerfile, in order of preference. */
const BUILDERS = ["docker", "podman", "buildah"];

/** A program that builds images. */
interface Builder {
  program: string;
  /**
   * Whether the image builder is based on buildah. This is true for buildah, for podman, and for a `docker`
   * command that is really podman.
   */
  isBuildah: boolean;
}

/**
 * Returns the first builder that is usable on this machine. If there is none, throws CommandError with a reason for each builder.
 */
async function findBuilder(signal: AbortSignal): Promise<Builder> {
  const reasons: string[] = [];
  for (const program of BUILDERS) {
    try {
      // Test the builder with its `version` command. For Docker, this also shows whether the daemon is
      // running.
      const command = new Deno.Command(program, { args: ["version"], stdin: "null", signal });
      const { success, stdout, stderr } = await command.output();
      const isBuildah = program !== "docker" || /Podman Engine/.test(new TextDecoder().decode(stdout));
      if (success) return { program, isBuildah };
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
  build: StagedBuild,
  { builder, notes, io, signal }: {
    builder: Builder;
    notes: NotePrinter;
    io: Pick<Io, "err" | "environment" | "isQuiet">;
    signal: AbortSignal;
  },
): Promise<void> {
  const { image, dockerfile } = build;
  const { args, notes: differences } = builder.isBuildah
    ? buildahArguments(build)
    : { args: build.arguments, notes: [] };
  await notes.print(differences);
  const inherited = Object.entries(io.environment()).filter(([name]) => !isOwnVariable(name));
  const [program, ...words] = [
    ...build.wrapper ?? (builder.isBuildah ? bindableView() : []),
    builder.program,
    "build",
    ...io.isQuiet ? ["--quiet"] : [],
    ...args,
  ];
  const child = new Deno.Command(program, {
    args: words,
    clearEnv: true,
    // These variables are for podman and buildah. Without the layer cache, each build would produce a new
    // digest, so that each deployment would replace all replicas. Without Docker's image format, they ignore
    // HEALTHCHECK and SHELL.
    env: {
      ...Object.fromEntries(inherited),
      ...build.secrets,
      BUILDAH_LAYERS: "true",
      BUILDAH_FORMAT: "docker",
    },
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
    io.isQuiet ? child.stdout.pipeTo(new WritableStream()) : print(child.stdout),
    print(child.stderr),
    dockerfile === undefined ? undefined : write(dockerfile),
  ]);
  const { code } = await child.status;
  if (code !== 0) {
    throw new CommandError(`Cannot build "${image}": ${builder.program} exited with code ${code}`);
  }
}

/**
 * Returns a command prefix that lets a builder bind-mount managed directories, as buildah does with build
 * contexts. On machines with Docker, managed directories have the mount propagation "unbindable", which
 * forbids that. The prefix runs the builder in a new mount namespace with private mounts, which lifts the
 * restriction.
 */
function bindableView(): string[] {
  const isNeeded = hasProc() && Deno.uid() === 0 &&
    readMountTable().some(({ isUnbindable }) => isUnbindable);
  return isNeeded ? ["unshare", "--mount", "--propagation=private", "--"] : [];
}
