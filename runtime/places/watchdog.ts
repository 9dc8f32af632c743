/**
 * Defines the shell function `end_place ID COPY_DIR`, for the end of a lease. It uncovers the failing mount of a place (see `covers.ts`).
 * If the volume is mirrored, it also ends its front end, after which nothing waits for a mirror, and shuts its file system down without a
 * flush (FS_IOC_SHUTDOWN), so that open files fail too. It does nothing if the place is not covered.
 */
export const END_PLACE = String.raw`
end_place() {
  covers=$(grep -a " - fuse.$1 [^ ]* [^ ]*,user_id=0," /proc/self/mountinfo | while read -r failing _; do
    grep -a "^[0-9]* $failing " /proc/self/mountinfo
  done)
  [ -n "$covers" ] || return
  read -r pid <"$2/front/ready" && [ "/proc/$pid/cwd" -ef "$2/front" ] && kill -9 "$pid"
  printf '%s\n' "$covers" | sed 's/\\/\\0/g' | while read -r cover _ _ _ path _; do
    { grep -qx "mnt_id:.$cover" /proc/self/fdinfo/3 && umount -ncil /proc/self/fd/3; } 3<"$(printf %b "$path/.")"
  done
  perl -e 'open(ROOT, "<", "$ARGV[0]/root") && (stat ROOT)[0] != (stat "$ARGV[0]/..")[0] &&
    ioctl(ROOT, 0x8004587D, $flags = pack("L", 2))' "$2"
}`;
