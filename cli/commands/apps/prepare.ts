import { type Application, AppService } from "../../../proto/gen/hypercore/v1/app_pb.ts";
import { type Api, apiError, CALL_TIMEOUT_MS } from "../../client/mod.ts";
import { buildImage, findBuilder } from "./build_image.ts";
import type { ComposeApplication, ImageBuild } from "../../compose/types.ts";
import { CommandError } from "../../exit.ts";
import { fillVolumes } from "./fill_volumes.ts";
import type { Interrupt } from "../../interrupt.ts";
import type { Io } from "../../io.ts";
import { pushImage } from "../images/send_images.ts";

/** Parameters for preparing an application's rollout. */
export interface Preparation {
  api: Api;
  action: string;
  application: Application;
  interrupt: Interrupt;
  io: Io;
}

/** Validates the application with a dry run on the agent, then builds images and creates volumes. */
export async function prepare(
  { seeds, builds }: Pick<ComposeApplication, "seeds" | "builds">,
  preparation: Preparation,
): Promise<void> {
  const { api, action, application, interrupt } = preparation;
  const call = { signal: interrupt.signal, timeoutMs: CALL_TIMEOUT_MS };
  try {
    for await (const _event of api.client(AppService).deploy({ application, dryRun: true }, call));
  } catch (error) {
    throw interrupt.error(action, () => apiError(action, api, error));
  }
  if (builds.length > 0) await build(builds, preparation);
  if (seeds.length > 0) await fillVolumes(seeds, preparation);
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
