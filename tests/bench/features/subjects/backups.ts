import { control, type Subject } from "../row.ts";

const RESTIC = "restic --quiet --no-cache --password-file sum --repo repository";
const RESTORE = control("restic", {
  run: `${RESTIC} restore latest --target "$ID"`,
  check: 'diff --recursive data "$ID"/data',
});
const SNAPSHOTS = control("restic", { run: `${RESTIC} snapshots`, check: "has data" });
const LIST = control("restic", { run: `${RESTIC} ls latest`, check: `has_many "$N" '/data/.*/..$'` });

/** Offsite backups of one volume in a directory, beside plain restic. Backups of many volumes have a benchmark of their own. */
export const BACKUPS: Subject = {
  name: "backups",
  size: 1_000,
  unit: "files",
  setUp: `random_files data
    (cd data; eval "$SUM") >sum
    echo 'box: volumes: ["data:/data"]' | project
    sed -i 's/64m/512m/' compose.yaml
    echo 'volumes: {data: {}}' >>compose.yaml
    up
    cli cp data/. box:/data
    [ -e ../offsite ] || { mkdir ../offsite; cli backup offsite set "$(realpath ../offsite)"; }
    cli backup offsite backup
    ${RESTIC} init
    ${RESTIC} backup data`,
  tearDown: "compose down --volumes",
  rows: [
    {
      name: "backup",
      prepare: 'cli exec -T box touch "/data/$ID"',
      run: "cli backup offsite backup",
      check: 'cli backup list box:/data >"$OUT"; has "$ID"',
      beside: control("restic", {
        prepare: 'touch "data/$ID"',
        run: `${RESTIC} backup data`,
        check: `${RESTIC} ls latest >"$OUT"; has "$ID"`,
      }),
    },
    { name: "backup-list", run: "cli backup list", check: "has data", beside: SNAPSHOTS },
    {
      name: "backup-list-json",
      via: "JSON",
      run: `api AppService/ListBackups '{"application": "'$SET'", "offsite": true}'`,
      check: "has atMs",
      beside: SNAPSHOTS,
    },
    { name: "backup-files", run: "cli backup list box:/data/1", check: `has_many 100 ' ..$'`, beside: LIST },
    {
      name: "cp-from-backup",
      run: 'cli cp --at latest box:/data "$ID-copy"',
      check: 'same "$(cd "$ID-copy"; eval "$SUM")" "$(<sum)"',
      beside: RESTORE,
    },
    {
      name: "backup-restore",
      prepare: "cli exec -T box rm -r /data/1",
      run: "cli backup restore --yes",
      check: 'same "$(cli exec -T box sh -c "cd /data; $SUM")" "$(<sum)"',
      beside: RESTORE,
    },
  ],
};
