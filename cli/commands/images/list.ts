import { connectApi } from "../../client/mod.ts";
import type { Io } from "../../io.ts";
import { imageJson } from "../../output/json.ts";
import type { ClientOptions } from "../../options/mod.ts";
import { formatAge, formatBytes, formatTable, terminalWidth } from "../../output/mod.ts";
import { ImageService } from "../../../proto/gen/hypercore/v1/image_pb.ts";

/** Runs `hypercore image list`. */
export async function imageList(options: ClientOptions & { json?: true }, io: Io): Promise<void> {
  const api = connectApi(options, io);
  const { images } = await api.client(ImageService).listImages({}).catch(api.failure("Cannot list images"));
  const now = Date.now();
  await io.out(
    options.json ? `${JSON.stringify(images.map(imageJson), null, 2)}\n` : formatTable(
      ["NAME", "DIGEST", "PLATFORM", "SIZE", "AGE"],
      images.map((image) => [
        image.name,
        image.digest.slice(0, 19),
        image.platform,
        // For a token with a scope, the list includes builds that only other nodes have.
        image.sizeBytes > 0n ? formatBytes(Number(image.sizeBytes)) : "",
        image.sizeBytes > 0n ? formatAge(now - Number(image.createdAtMs)) : "",
      ]),
      { width: terminalWidth(io), optional: ["SIZE", "AGE", "DIGEST", "PLATFORM"] },
    ),
  );
}
