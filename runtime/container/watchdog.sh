# Kills containers and disables managed directories when the lease on one of their volumes expires, even if
# the agent is not running. Started by fence.ts with these arguments:
#
# - $1: the deadline file, with a line DEADLINE ID COPY_ID LEASE_SECONDS for each volume
# - $2: the parent of the containers' cgroups
# - $3: the state directory
# - $4: the path of the heartbeat record, relative to a volume copy's directory
# - $5: the prefix of the ids of managed directories
# - $6: the seconds without progress after which a volume counts as stalled
#
# Times are seconds in /proc/uptime, rounded down. The script wakes at the start of each second. If it woke
# at any other time, a container could outlive its lease by up to a second.
# shellcheck shell=sh
managed_prefix=$5
stall_seconds=$6

# is_renewed RECORD NOW_SECONDS LEASE_SECONDS: succeeds if a heartbeat has renewed the lease. Reads only the
# heartbeat record (runtime/mirror/heartbeat.ts), so it never waits for the volume. Validates LEASE_SECONDS,
# because an arithmetic error would exit the shell.
is_renewed() {
  case $3 in '' | 0* | *[!0-9]*) return 1 ;; esac
  read -r sent <"$1" && [ "$sent" -gt $(($2 - $3)) ]
}

# end_waiting_volumes STATE_DIR NOW_SECONDS "(COPY_ID)…": for each listed volume copy whose I/O is stalled,
# kills the daemon that serves its block device, so that the I/O fails. Otherwise, while no agent runs, the
# processes that wait for the volume could not die, and every `sync` on the machine would hang.
#
# A copy is stalled if its loop device has had pending requests since an earlier call, and has completed
# none; see the kernel's Documentation/block/stat.rst.
end_waiting_volumes() {
  [ "$2" -ge "${next_look:-0}" ] || return
  next_look=$(($2 + stall_seconds)) waited=$waiting waiting=
  for loop in /sys/block/loop*/loop; do
    read -r file <"$loop/backing_file" && read -r reads _ _ _ writes _ _ _ pending _ <"$loop/../stat" || continue
    case $file in "$1"/mirrors/*/device) [ "$pending" -gt 0 ] || continue ;; *) continue ;; esac
    dir=${file%/device}
    case $3 in *"(${dir##*/})"*) front=$dir/front ;; *) continue ;; esac
    read -r pid <"$front/ready" && [ "/proc/$pid/cwd" -ef "$front" ] || continue
    waiting="$waiting($pid $reads $writes)"
    case $waited in *"($pid $reads $writes)"*) kill -9 "$pid" ;; esac
  done
}

# Cuts off access to a managed directory, which is a host directory whose files are stored in a volume.
# Arguments: ID COPY_DIR.
#
# The volume is mounted on top of a FUSE mount that fails every access, so unmounting the volume makes new
# accesses fail. For a mirrored volume, this also kills the daemon that serves the block device, so that
# nothing waits for a mirror. It then shuts the file system down without a flush (FS_IOC_SHUTDOWN), so that
# open files fail too.
#
# Does nothing if the volume is not mounted on the directory.
unmount_managed_directory() {
  live_mounts=$(grep -a " - fuse.$1 [^ ]* [^ ]*,user_id=0," /proc/self/mountinfo | while read -r failing _; do
    grep -a "^[0-9]* $failing " /proc/self/mountinfo
  done)
  [ -n "$live_mounts" ] || return
  read -r pid <"$2/front/ready" && [ "/proc/$pid/cwd" -ef "$2/front" ] && kill -9 "$pid"
  printf '%s\n' "$live_mounts" | sed 's/\\/\\0/g' | while read -r mount_id _ _ _ path _; do
    { grep -qx "mnt_id:.$mount_id" /proc/self/fdinfo/3 && umount -ncil /proc/self/fd/3; } 3<"$(printf %b "$path/.")"
  done
  perl -e 'open(ROOT, "<", "$ARGV[0]/root") && (stat ROOT)[0] != (stat "$ARGV[0]/..")[0] &&
    ioctl(ROOT, 0x8004587D, $flags = pack("L", 2))' "$2"
}

# kill_container CGROUP: kills a container's processes, if it has any. First sets its process limit to zero,
# which stops it from forking, and is the mark that `wasFenced` in fence.ts reads.
kill_container() {
  [ -n "$(processes_in "$1")" ] || return
  echo 0 >"$1/pids.max"
  # shellcheck disable=SC2046
  kill -9 $(processes_in "$1")
}

processes_in() {
  find "$1" -name cgroup.procs -exec cat {} +
}

while [ -e "$1" ]; do
  read -r now rest </proc/uptime
  now=${now%.*} expired=
  while read -r deadline id copy seconds; do
    [ "$now" -ge "$deadline" ] || continue
    is_renewed "$3/mirrors/$copy/$4" "$now" "$seconds" && continue
    expired="$expired($copy)"
    case $id in "$managed_prefix"*) ;; *) [ -d "$2/$id" ] || continue ;; esac
    # Before killing a container for an expired deadline, read the deadline file and the heartbeat record
    # again. Both files may be overwritten in place, so the first read may have returned a mix of old and new
    # content.
    grep -qx "$deadline $id $copy $seconds" "$1" || continue
    is_renewed "$3/mirrors/$copy/$4" "$now" "$seconds" && continue
    case $id in "$managed_prefix"*) unmount_managed_directory "$id" "$3/mirrors/$copy" & continue ;; esac
    kill_container "$2/$id"
  done <"$1"
  [ -z "$expired" ] || end_waiting_volumes "$3" "$now" "$expired"
  read -r later rest </proc/uptime
  [ "${later%.*}" = "$now" ] || continue
  # Hundredths of a second until the next whole second. The leading 1 keeps the shell from reading 08 as
  # octal.
  pause=$((200 - 1${later#*.}))
  sleep "$((pause / 100)).$((pause / 10 % 10))$((pause % 10))"
done
