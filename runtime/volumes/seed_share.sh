# shellcheck shell=sh
# Copies an image's files from the directory $1 to the network share $2. Started by shares.ts.
#
# The files are staged on the share, in a directory below the marker $3, and are then moved into place. So a
# file is either complete or absent. The marker exists until all files are in place, and tells the next start
# to run this script again.
#
# Other clients may write to the share meanwhile, and other containers may run this script on it. The script
# therefore replaces no file, and deletes only staged files.
files=$1 marker=$3 stage=
cd -- "$2" || exit

stage_files() {
  mkdir -p "$marker" && stage=$(mktemp -d "$marker/XXXXXXXX") &&
    cp --archive -T "$files" "$stage" && sync --file-system "$stage"
}

# Some versions of mv fail if they skip an existing file, so check for that file afterwards.
move_files() {
  chown --reference="$files" . && chmod --reference="$files" . &&
    find "$stage" -mindepth 1 -maxdepth 1 -exec sh -c '
      for path; do
        name=./${path##*/}
        mv --no-clobber -T "$path" "$name" || [ -e "$name" ] || [ -L "$name" ] || exit
      done' sh {} +
}

# Rename the marker before deleting it. Otherwise, a concurrent run could move a half-deleted directory into
# place.
remove_marker() {
  finished=$marker-${stage##*/}
  mv -T "$marker" "$finished" || return
  rm -rf "$finished"
  sync --file-system .
}

stage_files && move_files && remove_marker && exit 0

if [ -n "$stage" ]; then
  # The staged files are in a renamed marker if a concurrent run has completed the share.
  rm -rf "$stage" "$marker"-????????
  # In that case, this run succeeds too. Use find, because `test -e` cannot tell a missing file from a
  # server's error.
  found=$(find . -maxdepth 1 -name "$marker") && [ -z "$found" ] && exit 0
fi
# If no file is in place yet, leave the share empty, as a mount with "nocopy" expects it.
names=$(ls -A) && [ "$names" = "$marker" ] && rmdir "$marker"
exit 1
