import { docker, type Subject } from "../row.ts";

const ALL_VOLUMES = 'has_many "$N" "$SET-[0-9]+"';
const OPTIONS = '--name "$ID" --memory 64m --volume "$SET-1:/data" "$IMAGE"';

/** A node with many small volumes. */
export const VOLUMES: Subject = {
  name: "volumes",
  size: 20,
  unit: "volumes",
  // One project creates them, which is much quicker than a command for each.
  setUp: `for first in $(seq 1 20 "$N"); do
      echo "s$first: volumes: [$(for each in $(seq "$first" $((first + 19))); do echo -n "'v$each:/$each', "; done)]"
    done | project
    { echo volumes:; for each in $(seq "$N"); do echo "  v$each: {name: $SET-$each}"; done; } >>compose.yaml
    up
    compose down
    find_socket`,
  tearDown: "compose down --volumes",
  rows: [
    {
      name: "volume-create",
      run: 'cli volume create "$ID"',
      check: 'cli volume inspect "$ID"',
      beside: docker(),
    },
    { name: "volume-inspect", run: 'cli volume inspect "$SET-1"', check: 'has "$SET-1"', beside: docker() },
    {
      name: "remove-with-volume",
      prepare: `if is_docker; then cli run --detach ${OPTIONS}; else cli spawn ${OPTIONS}; fi`,
      run: 'cli rm --force "$ID"',
      check: '! cli inspect "$ID"',
      beside: docker(),
    },
    {
      name: "volume-list-json",
      via: "JSON",
      run: "api VolumeService/List",
      check: ALL_VOLUMES,
      beside: docker({ run: "socket /volumes" }),
    },
    {
      name: "volume-inspect-json",
      via: "JSON",
      run: 'api VolumeService/List "$(json name "$SET-1")"',
      check: 'has "$SET-1"',
      beside: docker({ run: 'socket "/volumes/$SET-1"' }),
    },
    {
      name: "volumes-page",
      via: "dashboard",
      run: `dashboard VolumeService/List '{"sizes": true}'`,
      check: `${ALL_VOLUMES}; has sizeBytes`,
      beside: docker({ run: "socket '/system/df?type=volume'", check: ALL_VOLUMES }),
    },
  ],
};
