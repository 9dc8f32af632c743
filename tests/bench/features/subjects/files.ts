import { docker, EARLIER, type Subject } from "../row.ts";

const UP_WITH_COPIES = "up --no-in-place";
const sumIn = (dir: string): string => `same "$(cd ${dir}; eval "$SUM")" "$(<sum)"`;
const sumInBox = (dir: string): string => `same "$(compose exec -T box sh -c "cd ${dir}; $SUM")" "$(<sum)"`;
const IS_UP =
  `[ -e before ] || { if is_docker; then up; else ${UP_WITH_COPIES}; fi; compose ps --quiet >before; }`;
const IS_ARCHIVE = `mkdir "$ID"; tar -xf "$OUT" -C "$ID"; ${sumIn('"$ID"')}`;
const DOCKER_TAR = (volume: string): string =>
  `cli run --rm -i --network none -v "${volume}:/data" "$IMAGE" tar -C /data`;
const IMPORT = (volume: string): string => `cli volume import "${volume}" <site.tar`;
const HAS_VOLUME = `[ -e imported ] || if is_docker; then ${DOCKER_TAR("$SET")} -x <site.tar; else ${
  IMPORT("$SET")
}; fi
  touch imported`;

/** Many small files. */
export const FILES: Subject = {
  name: "files",
  size: 1_000,
  unit: "files",
  setUp: `random_files site
    (cd site; eval "$SUM") >sum
    tar -cf site.tar -C site .
    echo 'box: volumes: ["./site:/site:ro"]' | project
    sed -i 's/64m/512m/' compose.yaml`,
  tearDown: "compose down",
  rows: [
    {
      name: "up-unchanged-files",
      prepare: IS_UP,
      run: UP_WITH_COPIES,
      check: `same "$(compose ps --quiet)" "$(<before)"; ${sumInBox("/site")}`,
      beside: EARLIER,
      target: 0.25,
    },
    {
      name: "cp-files-in",
      prepare: IS_UP,
      run: 'compose cp site "box:/tmp/$ID"',
      check: sumInBox("/tmp/$ID"),
      beside: docker(),
    },
    {
      name: "cp-files-out",
      prepare: IS_UP,
      run: 'compose cp box:/site "$ID"',
      check: sumIn('"$ID"'),
      beside: docker(),
    },
    {
      name: "volume-import",
      run: IMPORT("$ID"),
      check: `cli volume export "$ID" >"$OUT"; ${IS_ARCHIVE}`,
      beside: docker({
        run: `${DOCKER_TAR("$ID")} -x <site.tar`,
        check: `${DOCKER_TAR("$ID")} -c . >"$OUT"; ${IS_ARCHIVE}`,
      }),
    },
    {
      name: "volume-export",
      prepare: HAS_VOLUME,
      run: 'cli volume export "$SET"',
      check: IS_ARCHIVE,
      beside: docker({ run: `${DOCKER_TAR("$SET")} -c .` }),
    },
    {
      name: "volume-export-json",
      via: "JSON",
      prepare: HAS_VOLUME,
      run: 'api VolumeService/Export "$(json name "$SET")"',
      check: `decode data; ${IS_ARCHIVE}`,
      beside: docker({ run: `${DOCKER_TAR("$SET")} -c .`, check: IS_ARCHIVE }),
    },
    {
      name: "volume-remove",
      prepare: `if is_docker; then ${DOCKER_TAR("$ID")} -x <site.tar; else ${IMPORT("$ID")}; fi`,
      run: 'cli volume rm "$ID"',
      check: '! cli volume inspect "$ID"',
      beside: docker(),
    },
  ],
};
