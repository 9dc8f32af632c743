#!/bin/sh -e
# docker-disk DIRECTORY: gives Docker in a guest an ext4 file system for its data, because overlayfs cannot
# write to virtiofs. The ext4 image is a file in the shared DIRECTORY, and is mounted over that directory.
# The host never mounts the image, so that its kernel never parses a file system that a guest has written.
#
# The image starts small and grows on demand, because backups and moves between nodes would read and send
# even its unused parts.
readonly FOLDER="$1" FILE=disk.ext4 TOOLS=/lib/modules/.tools MIN_FREE_MIB=1024 MIN_GROWTH_MIB=64
# The ext4 features of the disk image for Docker's data. They are listed explicitly, because the defaults of
# a newer mke2fs may be unsupported on a node to which the image moves.
readonly FEATURES=none,has_journal,ext_attr,meta_bg,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum

tool() {
  name=$1
  shift
  LD_LIBRARY_PATH=$TOOLS "$TOOLS/$name" "$@"
}

free_mib() { echo $(($(stat -f -c '%a * %S' "$1") >> 20)); }

# size_mib FILE WANTED: prints the size in MiB that the disk image FILE may have. That is WANTED, or less if
# the directory has too little free space. ext4 can handle running out of space, but not a failed write to
# its image.
size_mib() {
  most=$((($(stat -c '%b * %B' "$1") >> 20) + $(free_mib .) * 9 / 10))
  echo $(($2 < most ? $2 : most))
}

create() {
  (umask 077 && : >$FILE.new)
  truncate -s "$(size_mib $FILE.new $((2 * MIN_FREE_MIB)))M" $FILE.new
  tool mke2fs -q -F -t ext4 -T default -b 4096 -m 0 -O $FEATURES -E nodiscard,lazy_itable_init=1,lazy_journal_init=1 $FILE.new
  mv $FILE.new $FILE
  sync .
}

# Grows the image so that a quarter of it stays free, and at least MIN_FREE_MIB.
grow() {
  wanted=$((old / 4 > MIN_FREE_MIB ? old / 4 : MIN_FREE_MIB))
  [ "$(free_mib "$FOLDER")" -lt $wanted ] || return 0
  new=$(size_mib $FILE $((old + wanted)))
  [ "$new" -ge $((old + MIN_GROWTH_MIB)) ] || return 0
  truncate -s "${new}M" $FILE && losetup -c "$device" && tool resize2fs "$device" && old=$new
}

# Enter the directory now, so that relative paths still reach the image file after the image is mounted over
# the directory.
cd "$FOLDER"
if [ ! -e $FILE ]; then
  rm -f $FILE.new
  # Create no image if the directory has other files, because the mount would hide them.
  # shellcheck disable=SC2010 # any other name counts
  if ls -A | grep -qvx lost+found; then exit 0; fi
  create
fi
modprobe loop
device=$(losetup -f)
losetup "$device" $FILE
# With `discard`, the host gets the space of deleted files back.
mount -t ext4 -o discard,commit=2,dioread_lock,noinit_itable,errors=remount-ro "$device" "$FOLDER"
old=$(($(stat -c %s $FILE) >> 20))
while sleep 1; do
  grow || true
done >/dev/null 2>&1 &
# Flush this guest's page cache periodically. The host flushes the volume to its mirrors, but cannot reach
# the data that is still in the guest's cache. Renames and deletions dirty no page, so the mount option
# `commit` makes them durable instead.
while sleep 2; do
  echo >/proc/sys/vm/stat_refresh || true
  grep -q '^Dirty: *0 ' /proc/meminfo || sync -f "$FOLDER" || true
done >/dev/null 2>&1 &
