import { docker, type Subject } from "../row.ts";

const NAME = "docker.io/bench/$ID:1";
/** Writes a project whose image has a new random file. */
const WRITE = `mkdir "$ID"
  random "$N"M >"$ID/data"
  printf 'FROM %s\\nCOPY data /data\\n' "$IMAGE" >"$ID/Dockerfile"
  echo "{name: $ID, services: {new: {image: '${NAME}', build: $ID}}}" >compose.yaml`;
const BUILD = `builder build --quiet --tag ${NAME} "$ID"`;
/** Runs the image. It cannot be built again, because its file is removed first. */
const HAS_DATA = `sum=$(md5sum <"$ID/data")
  rm "$ID/data"
  same "$(compose run --rm -T new sh -c 'md5sum </data')" "$sum"`;
const WITHOUT_BUILD = `sed -i "s/build: $ID/pull_policy: never/" compose.yaml`;
const SEND = `builder save ${NAME} | cli load`;

/** An image on its way from the engine that builds it to the node or engine that runs it. */
export const BUILDS: Subject = {
  name: "builds",
  size: 20,
  unit: "MiB",
  hasBuilder: true,
  rows: [
    {
      name: "build",
      prepare: WRITE,
      run: 'DOCKER_HOST=$BUILDER cli build "$CONSENT"',
      check: HAS_DATA,
      beside: docker({ run: `${BUILD}; ${SEND}` }),
    },
    {
      name: "image-push",
      prepare: `${WRITE}; ${BUILD}; ${WITHOUT_BUILD}`,
      run: `DOCKER_HOST=$BUILDER cli image push ${NAME}`,
      check: HAS_DATA,
      beside: docker({ run: SEND }),
    },
  ],
};
