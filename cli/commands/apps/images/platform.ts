import { Code, ConnectError } from "@connectrpc/connect";
import type { Application } from "../../../../proto/gen/hypercore/v1/app_pb.ts";
import { ImageService } from "../../../../proto/gen/hypercore/v1/image_pb.ts";
import type { Api } from "../../../client/mod.ts";
import type { ImageBuild } from "../../../compose/types.ts";

/**
 * Returns a build's arguments with the platform for which to build: that of `build.platforms`, or else the service's
 * `platform`, or else the nodes'. Throws CommandError.
 */
export async function withPlatform(
  { image, arguments: words }: ImageBuild,
  { api, application, signal }: { api: Api; application: Application; signal: AbortSignal },
): Promise<readonly string[]> {
  if (words.includes("--platform")) return words;
  const constraints = application.services.filter(({ template }) => template.imageRef === image)
    .flatMap(({ template }) => template.constraints);
  const named = constraints.find((text) => /^node\.arch=\w+$/.test(text));
  if (named !== undefined) return ["--platform", named.replace("node.arch=", "linux/"), ...words];
  const clientArchitecture = Deno.build.arch === "aarch64" ? "arm64" : "amd64";
  try {
    const request = { constraints: [...new Set(constraints)], clientArchitecture };
    const { platform } = await api.client(ImageService).choosePlatform(request, { signal });
    return ["--platform", platform, ...words];
  } catch (error) {
    if (ConnectError.from(error).code === Code.Unimplemented) return words; // an agent of 0.6.0
    signal.throwIfAborted();
    return api.failure(`Cannot build "${image}"`)(error);
  }
}
