#!/usr/bin/env bash
# restic 0.18.1: `restic dump ID FOLDER` exits with 0 and writes a well-formed archive, although it could not load a subfolder.
#
# The archive ends at that subfolder, so it also lacks the readable files after it. Here the repository has lost the file with the
# subfolder's listing, and its index was repaired. `restic ls` fails for the same snapshot. In a sound repository, `dump` also writes a
# named pipe as an empty regular file if it is directly in the folder.
#
# Seen:  pipe: regular empty file
#        dump: exit 0, entries: data/a data/b/
#        ls: exit 1
#
# Needs micromamba.
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
micromamba create -yqp "$work/conda" -c conda-forge --override-channels restic=0.18.1 >/dev/null
export RESTIC_PASSWORD=password RESTIC_REPOSITORY=repository
restic() { conda/bin/restic --quiet --no-cache "$@"; }
restic init >/dev/null
mkdir -p data/b copy
touch data/b/file
restic backup data
lost=(repository/data/*/*)
touch data/a data/c
mkfifo data/pipe
restic backup data
restic dump latest /data | tar -xC copy
pipe=$(LC_ALL=C stat -c %F copy/data/pipe)
rm -f "${lost[@]}"
restic repair index >/dev/null 2>&1
dumped=0 listed=0
restic dump latest /data >data.tar || dumped=$?
restic ls latest >/dev/null 2>&1 || listed=$?
entries=$(tar -tf data.tar | xargs)
echo "pipe: $pipe"
echo "dump: exit $dumped, entries: $entries"
echo "ls: exit $listed"
[ "$pipe $dumped $entries $listed" = "regular empty file 0 data/a data/b/ 1" ] || { echo "this has changed" >&2; exit 1; }
