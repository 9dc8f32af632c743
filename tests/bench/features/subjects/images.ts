import { randomBytes } from "node:crypto";
import { busyboxImage, dockerArchiveTar } from "../../../support/images.ts";
import { startRegistry } from "../../../support/registry.ts";
import { docker, type Generate, type Job, type Subject } from "../row.ts";
import type { System } from "../systems.ts";
import { CHECK, STOP_FIRST } from "./projects.ts";

const REGISTRY = "127.0.0.1:5000";
const NAME = `${REGISTRY}/bench/$ID:1`;
/** Size of each layer in the rows whose names end in `-layers`, in MiB. */
const LAYER_MIB = 4;
/** Runs the image, and compares the total size of its random files. */
const IMAGE_IS_WHOLE =
  `echo "{name: $ID, services: {new: {image: '${NAME}', pull_policy: never}}}" >compose.yaml
  same "$(compose run --rm -T new sh -c 'cat /data* | wc -c')" $((N << 20))`;
/** containerd's own client, with the node's containerd. Its rows show what any program pays that stores images there. */
const CTR = 'ctr --address "$HYPERCORE_DATA_DIR/containerd.sock" --namespace control images';
const CTR_HAS_IMAGE = `${CTR} check >"$OUT"; has "$ID.* complete .* true"`;

const PULL: Job = { run: `cli image pull ${NAME}`, check: IMAGE_IS_WHOLE };
const LOAD: Job = { run: "cli image load <../image.tar", check: IMAGE_IS_WHOLE };
const CTR_PULL: Job = { run: `${CTR} pull --plain-http ${NAME}`, check: CTR_HAS_IMAGE };
const CTR_LOAD: Job = { run: `${CTR} import - <../image.tar`, check: CTR_HAS_IMAGE };

/** An image with one large layer or many small ones, which is new in each round. */
export const IMAGES: Subject = {
  name: "images",
  size: 20,
  unit: "MiB",
  serve: serveImages,
  rows: [
    { name: "pull", ...PULL, beside: docker(), target: 1.5 },
    { name: "ctr-pull", ...CTR_PULL, beside: docker(PULL) },
    { name: "pull-layers", ...PULL, beside: docker() },
    { name: "ctr-pull-layers", ...CTR_PULL, beside: docker(PULL) },
    { name: "image-load", ...LOAD, beside: docker(), target: 1.5 },
    { name: "ctr-load", ...CTR_LOAD, beside: docker(LOAD) },
    {
      name: "update",
      prepare: `cli image load <../image.tar; echo "box: ${STOP_FIRST}, ${CHECK}" | project; up`,
      run: `cli update "$SET/box" --image ${NAME}`,
      check: `same "$(compose exec -T box sh -c 'cat /data* | wc -c')" $((N << 20)); compose down`,
      beside: docker({ run: `sed -i "s|$IMAGE|${NAME}|" compose.yaml; up` }),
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
    const isPulled = row.name.includes("pull");
    const count = row.name.endsWith("-layers") ? size / LAYER_MIB : 1;
    const layers = Array.from({ length: count }, (_, i) => ({
      [`data${i}`]: { bytes: randomBytes((size << 20) / count) },
    }));
    const image = busyboxImage({ layers, compression: isPulled ? "gzip" : "none" });
    if (isPulled) {
      await registry.push(image, `bench/${id}:1`);
      return;
    }
    const archive = dockerArchiveTar([{ image, names: [NAME.replace("$ID", id)] }]);
    for (const { dir } of systems) await Deno.writeFile(`${dir}/image.tar`, archive);
  };
}
