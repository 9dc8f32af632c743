import { randomBytes } from "node:crypto";
import { busyboxImage, dockerArchiveTar } from "../../../support/images.ts";
import { startRegistry } from "../../../support/registry.ts";
import { docker, type Generate, type Subject } from "../row.ts";
import type { System } from "../systems.ts";

const REGISTRY = "127.0.0.1:5000";
const NAME = `${REGISTRY}/bench/$ID:1`;
/** Runs the image, and compares the size of its random file. */
const IMAGE_IS_WHOLE =
  `echo "{name: $ID, services: {new: {image: '${NAME}', pull_policy: never}}}" >compose.yaml
  same "$(compose run --rm -T new stat -c %s /data)" $((N << 20))`;

/** An image with one large layer, which is new in each round. */
export const IMAGES: Subject = {
  name: "images",
  size: 20,
  unit: "MiB",
  serve: serveImages,
  rows: [
    { name: "pull", run: `cli image pull ${NAME}`, check: IMAGE_IS_WHOLE, beside: docker(), target: 1.5 },
    {
      name: "image-load",
      run: "cli image load <../image.tar",
      check: IMAGE_IS_WHOLE,
      beside: docker(),
      target: 1.5,
    },
    {
      name: "image-remove",
      prepare: "cli image load <../image.tar",
      run: `cli image rm ${NAME}`,
      check: 'cli image list >"$OUT"; ! grep "$ID" "$OUT"',
      beside: docker(),
    },
  ],
};

async function serveImages(systems: readonly System[], owned: AsyncDisposableStack): Promise<Generate> {
  const registry = owned.use(await startRegistry());
  for (const { host } of systems) owned.use(await registry.serveOn(host, REGISTRY));
  return async ({ row, size, id }) => {
    const isPulled = row.name.startsWith("pull");
    const layers = [{ data: { bytes: randomBytes(size << 20) } }];
    const image = busyboxImage({ layers, compression: isPulled ? "gzip" : "none" });
    if (isPulled) {
      await registry.push(image, `bench/${id}:1`);
      return;
    }
    const archive = dockerArchiveTar([{ image, names: [NAME.replace("$ID", id)] }]);
    for (const { dir } of systems) await Deno.writeFile(`${dir}/image.tar`, archive);
  };
}
