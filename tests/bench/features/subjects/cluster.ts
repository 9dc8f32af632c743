import { control, type Subject } from "../row.ts";

const sumIn = (workload: string): string => `same "$(cli exec ${workload} sh -c "cd /data; $SUM")" "$(<sum)"`;
/** Starts a container on the first node with a new volume of the round's name. */
const FILLED = `cli volume import "$ID" <data.tar
  cli spawn --name "$ID" --memory 256m --volume "$ID:/data" --health-cmd true --health-interval 1h "$IMAGE"`;
const REMOVE = 'cli rm --force "$ID"';
const RESTIC = "restic --quiet --no-cache --password-file sum --repo repository";
const NEW_REPOSITORY = `rm -rf repository; ${RESTIC} init`;
const BESIDE_COPY = control("rsync", {
  run: 'rsync --archive data/ "$ID"',
  check: 'diff --recursive data "$ID"',
});

/** Volumes on their way between three nodes. Backups of many volumes, and commits on mirrors, have benchmarks of their own. */
export const CLUSTER: Subject = {
  name: "cluster",
  size: 1_000,
  unit: "files",
  nodes: 3,
  setUp: `random_files data; (cd data; eval "$SUM") >sum; tar -cf data.tar -C data .`,
  rows: [
    {
      name: "volume-backup",
      prepare: FILLED,
      run: 'cli volume backup "$ID"',
      check:
        `cli volume restore "$ID" --as "$ID-new"; cli volume export "$ID-new" | tar -t >"$OUT"; has_many "$N" '.*/.*/..$'; ${REMOVE}`,
      beside: control("restic", {
        run: `${NEW_REPOSITORY}; ${RESTIC} backup data`,
        check: `${RESTIC} ls latest >"$OUT"; has_many "$N" '.*/.*/..$'`,
      }),
    },
    {
      name: "move",
      prepare: FILLED,
      run: 'cli move "$ID" --to n2',
      check: `has n2; ${sumIn('"$ID"')}; ${REMOVE}`,
      beside: BESIDE_COPY,
    },
    {
      name: "drain",
      prepare: `${FILLED}; cli move "$ID" --to n3`,
      run: "cli node drain n3",
      check: `cli node uncordon n3; cli list >"$OUT"; has "$ID.* n[12] "; ${sumIn('"$ID"')}; ${REMOVE}`,
      beside: BESIDE_COPY,
    },
    {
      name: "volume-mirror",
      prepare: FILLED,
      run: 'cli volume set "$ID" --copies 2',
      check: `cli volume compare "$ID"; ${sumIn('"$ID"')}; ${REMOVE}`,
      beside: BESIDE_COPY,
    },
  ],
};
