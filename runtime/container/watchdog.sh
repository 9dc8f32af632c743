# Freezes containers while the mirrors of one of their volumes do not answer. Kills containers and disables
# managed directories when the lease on one of their volumes expires. Needs no agent. Started by fence.ts with
# these arguments:
#
# - $1: the deadline file, with a line DEADLINE ID COPY_ID LEASE_SECONDS for each volume
# - $2: the parent of the containers' cgroups, in the hierarchy of the controller `pids`
# - $3: the state directory
# - $4: the path of the heartbeat record, relative to a volume copy's directory
# - $5: the prefix of the ids of managed directories
# - $6: the seconds without progress after which a volume counts as stalled
# - $7: the parent of the containers' cgroups, in the hierarchy of the freezer
# - $8: the name of the child cgroup that marks a container as frozen by a watchdog; see frozen.ts
# - $9: the path of the record of the next heartbeat, relative to a volume copy's directory
# - $10: the hundredths of a second without an answer after which a volume's containers are frozen
#
# Times are from /proc/uptime: seconds, rounded down, or hundredths if a name ends in `_cs`. The script wakes
# at the start of each second. If it woke at any other time, a container could outlive its lease by up to a
# second. While a heartbeat is late, it also wakes five times a second.
# shellcheck shell=sh
deadlines=$1 limits=$2 state_dir=$3 answered_record=$4 managed_prefix=$5 stall_seconds=$6
freezers=$7 mark=$8 due_record=$9 freeze_cs=${10}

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

# Ends the access of the containers and managed directories whose deadlines have passed.
enforce_deadlines() {
  expired=
  while read -r deadline id copy seconds; do
    [ "$now" -ge "$deadline" ] || continue
    is_renewed "$state_dir/mirrors/$copy/$answered_record" "$now" "$seconds" && continue
    expired="$expired($copy)"
    case $id in "$managed_prefix"*) ;; *) [ -d "$limits/$id" ] || continue ;; esac
    # Before killing a container for an expired deadline, read the deadline file and the heartbeat record
    # again. Both files may be overwritten in place, so the first read may have returned a mix of old and new
    # content.
    grep -qx "$deadline $id $copy $seconds" "$deadlines" || continue
    is_renewed "$state_dir/mirrors/$copy/$answered_record" "$now" "$seconds" && continue
    case $id in
      "$managed_prefix"*) unmount_managed_directory "$id" "$state_dir/mirrors/$copy" & ;;
      *) kill_container "$limits/$id" ;;
    esac
  done <"$deadlines"
  [ -z "$expired" ] || end_waiting_volumes "$state_dir" "$now" "$expired"
}

# measure_silence COPY_ID: sets `silent_cs` to the time for which the copies of a volume have owed an answer.
# Fails if the volume has no heartbeat.
#
# On a slow link or disk, the heartbeat queues behind the volume's data. Each completed write of the loop
# device is an answer of all copies too. So `progress` notes for each late volume how many sectors it has
# written, and since when.
measure_silence() {
  read -r due_cs loop <"$state_dir/mirrors/$1/$due_record" || return
  case $due_cs in '' | 0* | *[!0-9]*) return 1 ;; esac
  since_cs=$due_cs
  if [ $((now_cs - due_cs)) -ge 50 ]; then
    read -r _ _ _ _ _ _ sectors _ <"/sys/block/$loop/stat" || sectors=0
    case $former_progress in
      *"($1 $sectors "*) since_cs=${former_progress#*"($1 $sectors "} && since_cs=${since_cs%%")"*} ;;
      *"($1 "*) since_cs=$now_cs ;;
    esac
    [ "$since_cs" -ge "$due_cs" ] || since_cs=$due_cs
    progress="$progress($1 $sectors $since_cs)"
  fi
  silent_cs=$((now_cs - since_cs))
}

# Freezes the containers that have a silent volume, and thaws the others. A container whose volume has lost its
# heartbeat stays frozen for as long as it has a deadline, because another node may have taken over.
update_freezers() {
  former_progress=$progress progress='' listed='' silent='' answering=''
  while read -r _ id copy _; do
    listed="$listed($id)"
    measure_silence "$copy" || continue
    if [ "$silent_cs" -lt "$freeze_cs" ]; then
      answering="$answering($id)"
    elif is_alive "$id"; then
      silent="$silent($id)"
      freeze "$freezers/$id"
    fi
  done <"$deadlines"
  for marked in "$freezers"/*/"$mark"; do
    [ -d "$marked" ] || continue
    id=${marked%/*} && id=${id##*/}
    case $silent in *"($id)"*) continue ;; esac
    case $answering in *"($id)"*) ;; *) case $listed in *"($id)"*) is_alive "$id" && continue ;; esac ;; esac
    thaw "$freezers/$id"
  done
}

# is_alive ID: succeeds if the container has processes that were not killed. With cgroup v1, a killed process must
# be thawed to exit. And runc refuses to delete a frozen container, even one without processes.
is_alive() {
  read -r limit <"$limits/$1/pids.max" && [ "$limit" != 0 ] &&
    read -r count <"$limits/$1/pids.current" && [ "$count" != 0 ]
}

# freeze CGROUP: leaves a container alone while a backup has paused it, so that the thaw cannot end that pause.
freeze() {
  if [ ! -d "$1/$mark" ]; then
    { read -r paused <"$1/cgroup.freeze" || read -r paused <"$1/freezer.self_freezing"; } &&
      [ "$paused" = 0 ] && mkdir "$1/$mark" || return
  fi
  echo 1 >"$1/cgroup.freeze" || echo FROZEN >"$1/freezer.state"
}

thaw() {
  echo 0 >"$1/cgroup.freeze" || echo THAWED >"$1/freezer.state"
  rmdir "$1/$mark"
}

trap 'for marked in "$freezers"/*/"$mark"; do [ ! -d "$marked" ] || thaw "${marked%/*}"; done' EXIT
trap exit TERM
while [ -e "$deadlines" ]; do
  read -r uptime _ </proc/uptime
  # The leading 1 keeps the shell from reading 08 as octal.
  now=${uptime%.*} && now_cs=$((now * 100 + 1${uptime#*.} - 100))
  [ "$now" = "$enforced" ] || enforce_deadlines
  enforced=$now
  update_freezers
  read -r uptime _ </proc/uptime
  [ "${uptime%.*}" = "$now" ] || continue
  pause_cs=$((200 - 1${uptime#*.}))
  [ -z "$progress" ] || pause_cs=$(((pause_cs - 1) % 20 + 1))
  # Unlike `sleep`, `wait` ends at a signal.
  sleep "$((pause_cs / 100)).$((pause_cs / 10 % 10))$((pause_cs % 10))" &
  wait $!
done
