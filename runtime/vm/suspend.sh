# Part of supervisor.sh: suspends the guest to a file, and resumes it. Only the VMM and virtiofsd exit, so
# all connections to the guest remain. See docs/explanations/applications.md.
#
# The agent writes the events `suspend ORDER ROOM_MIB` and `resume ORDER`, and reads `ORDER STATE [REASON]`
# from /state/suspension. STATE is busy, suspended, awake (with the reason why the guest was not suspended)
# or lost (with the reason why it cannot resume).
# shellcheck shell=bash disable=SC2154 # supervisor.sh sets the other variables

# The guest's state is kept in /ram, a tmpfs with the files `memory` and `devices`. The encryption key of the
# suspended state is in /key, a ramfs, so that the key is never swapped to disk.
readonly FILE=/suspended/memory.age KEY=/key/identity MAX_QMP_LINE=4096
suspension=awake reason=

# refuse REASON: returns failure, and stores the reason unless an earlier one is stored.
refuse() {
  reason=${reason:-$1}
  return 1
}

# Creates the files that the VMM opens. Descriptors 5 and 6 are the VMM's monitor (QMP).
prepare_machine() {
  rm -f /run/qmp.{in,out} /run/virtiofs{,.pid}
  mkfifo -m 600 /run/qmp.{in,out}
  touch /ram/{memory,devices}
  chown "$vmm_user" /run/qmp.{in,out} /ram/*
  exec 5<>/run/qmp.in 6<>/run/qmp.out
  has_monitor=
}

# await_qmp TEXT: reads the monitor until a line contains TEXT. Fails if QEMU reports an error.
await_qmp() {
  local line
  while read -r -n $MAX_QMP_LINE -t "$boot_seconds" -u 6 line; do
    case $line in
      *"$1"*) return ;;
      *'"desc": "'*) line=${line#*'"desc": "'} && refuse "QEMU reports: ${line%'"'*}" || return ;;
      *'"status": "failed"'* | ended) refuse "QEMU cannot transfer the state of its devices" || return ;;
    esac
  done
  refuse "QEMU does not answer"
}

# qmp COMMAND [ARGUMENTS [TEXT]]: runs a command, and waits for its success or for TEXT.
qmp() {
  echo "{\"execute\": \"$1\", \"arguments\": {${2-}}}" >&5 && await_qmp "${3-\"return\"}"
}

# transfer_devices migrate|migrate-incoming: saves or loads all state of the machine except the RAM, which is
# already a file.
transfer_devices() {
  local wanted='{"capability": "x-ignore-shared", "state": true}, {"capability": "events", "state": true}'
  qmp migrate-set-capabilities "\"capabilities\": [$wanted]" &&
    qmp "$1" '"uri": "file:/ram/devices"' '"status": "completed"'
}

open_monitor() { [[ $has_monitor ]] || { qmp qmp_capabilities && has_monitor=1; }; }

# Prints a hash that changes when any file in the volumes and other mounts changes. Prints "many" if there
# are too many files to check at each wake-up. Skips resolv.conf, which the agent also updates for running
# guests.
hash_mounts() {
  find /share/mounts ! -path "$resolv_conf" -printf '%D %i %s %C@\n' 2>&1 | head -n $((max_files + 1)) >/ram/files
  if (($(wc -l </ram/files) > max_files)); then echo many; else sort -T /ram /ram/files | b2sum; fi
  rm /ram/files
}

# Succeeds if virtiofsd has a deleted file open. That prevents a suspension, because the next virtiofsd
# reopens all files by their paths. A deleted file of the image is recognized by its name, because it still
# has a link in a lower layer.
has_deleted_file() {
  local open
  open=/proc/$(</run/virtiofsd.pid)/fd
  [[ $(find -L "$open" -maxdepth 1 -links 0 -print -quit && find "$open" -lname '/share/rootfs/* (deleted)' -print -quit) ]]
} 2>/dev/null

# Sets the guest's clock, and lets its processes continue.
thaw() {
  local answer
  (trap '' PIPE && echo "thaw ${EPOCHREALTIME/./ }" >&3) && receive -t "$boot_seconds" && [[ $answer == thawed ]]
  local code=$?
  exec 3>&-
  watch_usage
  return $code
}

end_machine() {
  : >/run/parked
  kill -9 "$(</run/vmm.pid)"
  while kill -0 "$machine"; do wait "$machine"; done
  rm -f /ram/*
} 2>/dev/null

write_file() (
  set -o pipefail
  umask 077
  age-keygen -o $KEY && tar -c --sparse -b 512 --numeric-owner -C /ram devices memory | age -e -i $KEY >$FILE && sync -d $FILE || exit
  # Drop the file from the page cache.
  dd if=$FILE iflag=nocache count=0 || true
) 2>/dev/null

# save ROOM_MIB: writes the memory of a frozen guest to $FILE, and leaves the guest intact. Refuses unless
# the memory is smaller than ROOM_MIB, the available disk space in MiB.
save() {
  local used_mib
  ! has_deleted_file || refuse "a deleted file is open" || return
  read -r used_mib _ < <(du -sm /ram)
  ((used_mib < $1)) || refuse "the node's disk has too little free space for its $used_mib MiB of memory" || return
  open_monitor && qmp stop || return
  transfer_devices migrate && mounts_hash=$(hash_mounts) &&
    { [[ $mounts_hash != many ]] || refuse "its volumes have more than $max_files files"; } &&
    { write_file || refuse "its memory cannot be written to the node's disk"; } && return
  rm -f $FILE $KEY
  qmp cont
  return 1
}

# suspend_guest ROOM_MIB: freezes the guest, saves it and stops the VMM. Thaws the guest if that fails.
suspend_guest() {
  local answer
  kill "$usage_watcher" 2>/dev/null
  connect && echo freeze >&3 && receive -t "$sync_seconds" && [[ $answer == frozen ]] ||
    refuse "the guest did not write its caches within $sync_seconds s"
  if [[ -z $reason ]] && save "$1"; then
    end_machine
    suspension=suspended
  elif [[ ${answer-} == frozen ]]; then
    thaw
  else
    # Closing the connection thaws the guest.
    exec 3>&-
    watch_usage
  fi
}

# Decrypts and unpacks the memory file. age outputs only data that it has authenticated.
read_file() (
  set -o pipefail
  age -d -i $KEY $FILE | tar -x -b 512 -B --numeric-owner -C /ram
) 2>/dev/null

resume_guest() {
  local now
  exec {now}< <(hash_mounts)
  read_file || refuse "the file with its memory is damaged"
  # If a mounted file has changed, the guest's caches would be wrong, so the guest must boot instead.
  [[ $(cat <&"$now") == "$mounts_hash" ]] || refuse "a volume or another mounted file has changed"
  exec {now}<&-
  # Delete the file with the guest's saved memory, and its encryption key, before the guest runs. This
  # ensures that the guest is never resumed twice from the same state.
  rm -f $KEY
  rm -f $FILE &
  suspension=lost
  if [[ -z $reason ]]; then
    start_machine -incoming defer
    open_monitor && transfer_devices migrate-incoming && qmp cont && rm /run/parked &&
      { thaw || refuse "the guest does not answer"; } && suspension=awake && return
    end_machine
  fi
  rm -f /ram/*
}

# obey suspend|resume ORDER [ROOM_MIB]: suspends or resumes the guest at the agent's request. ORDER
# identifies the request in the answer, and ROOM_MIB limits the size of the memory file. If the guest is
# already in the requested state, only answers.
obey() {
  if [[ $1-$suspension == suspend-awake || $1-$suspension == resume-suspended ]]; then
    printf '%-*s\n' $MAX_LINE "$2 busy" 1<>/state/suspension
    reason=
    "$1_guest" "${3-}"
  fi
  printf '%-*.*s\n' $MAX_LINE $MAX_LINE "$2 $suspension $reason" 1<>/state/suspension
}
