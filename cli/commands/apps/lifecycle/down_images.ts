import { Code, ConnectError } from "@connectrpc/connect";
import { ClusterService } from "../../../../proto/gen/cluster/services/api/cluster_pb.ts";
import { AppService } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import { type Api, apiError, connectApi } from "../../../client/mod.ts";
import { readResolvedFile } from "../../../compose/resolved_file.ts";
import { exitCode } from "../../../exit.ts";
import type { Io } from "../../../io.ts";
import { formatLines } from "../../../output/mod.ts";
import { serviceNameOf } from "../../../parse/values.ts";
import { readProject, selectServices } from "../project/read_project.ts";
import { composeInput } from "../../../current_project/mod.ts";
import { down } from "./stop.ts";
import type { TargetOptions } from "./targets.ts";
import { parseImageName } from "../../../../runtime/image/reference.ts";

/**
 * Runs `hypercore down --rmi`, after which `up` builds or pulls the images again. `local` selects the images
 * of services without an `image` key. Images that are in use are kept. Only the connected node deletes its
 * images at once; other nodes remove theirs with their other unused images.
 */
export async function downWithImages(
  given: readonly string[],
  options: TargetOptions & { rmi?: "local" | "all" },
  io: Io,
): Promise<number> {
  const { application, userHome, kept } = await readProject({ ...options, services: given }, io);
  const services = selectServices(application, given);
  const { file } = readResolvedFile({ ...composeInput({ ...options, userHome }, io), kept }, services);
  const names = Object.entries(file.services)
    .filter(([, { image }]) => options.rmi === "all" || !image).map(([key]) => serviceNameOf(key));
  const images = services.filter(({ name }) => names.includes(name)).map(({ template }) => template.imageRef);
  const code = await down(given, options, io);
  if (code !== exitCode.ok) return code;
  const api = connectApi(options, io);
  const { states } = await api.client(ClusterService).list({}).catch(api.failure("Cannot list workloads"));
  const used = states.flatMap(({ workloads }) => workloads).flatMap(({ sourceRequest }) =>
    sourceRequest?.imageRef || []
  )
    .map((imageRef) => parseImageName(imageRef)?.name);
  for (const imageRef of new Set(images)) {
    if (used.includes(parseImageName(imageRef)?.name)) {
      await io.err(formatLines([`kept image ${imageRef}, which is in use`]));
    } else await removeImage(imageRef, { application: application.name, api, io });
  }
  return code;
}

async function removeImage(
  imageRef: string,
  { application, api, io }: { application: string; api: Api; io: Io },
): Promise<void> {
  try {
    await api.client(AppService).pull({ application, imageRef, deferred: true });
    await api.client(ImageService).removeImage({ imageRef }, { timeoutMs: 0 });
    await io.err(formatLines([`deleted image ${imageRef}`]));
  } catch (error) {
    if (ConnectError.from(error).code !== Code.NotFound) {
      throw apiError(`Cannot remove image "${imageRef}"`, api, error);
    }
  }
}
