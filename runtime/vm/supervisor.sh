#!/bin/bash
# Runs in the VMM's container as a proxy for one process of the guest. It forwards that process's streams, signals and exit code.
#
#   supervisor.sh main            PID 1. Boots the guest, and runs the container's first process.
#   supervisor.sh NAME [group]    runs another process. Killing this script kills the process, or with `group` its process group.
#
# The streams go over ssh, and guest/control.sh handles all other requests. The agent creates the files in /state, and reads these:
#
#   NAME.start    "started", or "failed REASON"
#   usage         the guest's last answer to the command `usage`
#   console       the last lines of the guest's console and of the VMM
#   suspension    see suspend.sh
#
# SIGKILL would stop the VMM before the guest has written its cached data. To kill a workload, the agent therefore writes to the file
# `kill`, and sends this script a signal that it can catch.
#
# The guest is not trusted. Its text is read up to a fixed length, and only compared or stored: never evaluated, not even as a number.
# shellcheck disable=SC2154 # the agent writes /state/settings
set -u
# Sets these variables: guest (the guest's address), boot_seconds, sync_seconds, and the commands vmm and
# virtiofsd. virtiofsd is empty if the root is a disk. docker_data is the directory with Docker's disk image,
# or empty. helper_disk is the mount that the guest gets as a disk, or empty.
# For suspend.sh, also sets can_suspend (empty for no), vmm_user, max_files and resolv_conf.
source /state/settings

readonly MAX_LINE=300 CONSOLE_LINES=20 USAGE_SECONDS=2 LAST_USAGE_SECONDS=10 FREE_DISK_MIB=8192
# Exit code for a failure of the virtual machine. Docker uses the same code for a failure of its daemon.
readonly FAILED=125
readonly KILLED=137
# Use OpenSSH's client, because `-e none` lets a terminal pass every key.
readonly SSH=(ssh -F none -q -e none -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o TCPKeepAlive=no
  -o KexAlgorithms=curve25519-sha256 -c chacha20-poly1305@openssh.com "root@$guest")

connect() { exec 3<>"/dev/tcp/$guest/23"; } 2>/dev/null

# Reads a line from the guest into `answer`. The arguments are additional options for `read`.
receive() { read -r -n $MAX_LINE -u 3 "$@" answer; } 2>/dev/null

# forward NAME NUMBER: sends a signal to the guest's process NAME.
forward() {
  local number=$2
  if [[ $1 == main && -s /state/kill ]]; then
    number=9
    (sleep "$sync_seconds" && echo late >&4) &
  fi
  connect && echo "signal $1 $number" >&3
}

# forward_signals NAME: forwards all signals that a process can catch, except SIGCHLD.
forward_signals() {
  local number
  for number in {1..8} {10..16} 18 {20..31} {34..64}; do
    # shellcheck disable=SC2064 # the values of this turn are meant
    trap "forward $1 $number &" "$number"
  done
}

# start NAME [group]: starts a process in the guest. Sets `ssh` to the pid of the ssh connection, and
# `answer` to the result.
start() {
  local spec terminal=-T
  [[ ! -t 0 ]] || terminal=-t
  spec=$(<"/state/$1.json")
  connect && printf 'start %s %s %s\n%s' "$1" ${#spec} "${2-}" "$spec" >&3 && receive || return
  "${SSH[@]}" $terminal exec enter "$1" <&0 3>&- &
  ssh=$!
  receive
}

# Waits for the guest's process, and returns its exit code. Loops because each signal interrupts `wait`.
finish() {
  while kill -0 "$ssh"; do wait "$ssh"; done
  wait "$ssh"
} 2>/dev/null

# Stores the guest's resource usage. Overwrites the file in place, so that the agent never finds it empty.
store_usage() {
  local answer
  echo "usage $EPOCHSECONDS" >&3 && receive "$@" && printf '%s\n' "$answer" 1<>/state/usage
} 2>/dev/null

# Starts a background process that periodically stores the virtual machine's resource usage, until it is
# killed. Its pid is in `usage_watcher`.
watch_usage() {
  (trap '' PIPE && sleep $USAGE_SECONDS && connect && while store_usage; do sleep $USAGE_SECONDS 3>&-; done) >/dev/null &
  usage_watcher=$!
}

# Copies the container's root file system to a disk image, which later starts reuse.
make_disk() {
  if [[ ! -e /disk/root.ext4 ]]; then
    local used_mib
    read -r used_mib _ < <(du -sm /share/rootfs)
    rm -f /disk/new
    mkfs.ext4 -q -F -m 0 -J size=16 -E lazy_journal_init=1 -d /share/rootfs /disk/new "$((used_mib + FREE_DISK_MIB))M" &&
      sync -d /disk/new && mv /disk/new /disk/root.ext4 && sync -f /disk || return
  fi
  chmod 666 /disk/root.ext4
}

# Runs the VMM with additional arguments, and virtiofsd if it is used, until either exits.
run_machine() {
  if ((${#virtiofsd[@]} > 0)); then
    "${virtiofsd[@]}" &
    echo $! >/run/virtiofsd.pid
    # Wait for the flag of a listening socket, because the socket's file exists before virtiofsd listens.
    until [[ $(</proc/net/unix) == *" 00010000 "* ]]; do kill -0 $! && sleep 0.005 || return; done
    chmod 666 /run/virtiofs
  else
    make_disk || return
  fi
  "${vmm[@]}" "$@" &
  echo $! >/run/vmm.pid
  {
    wait -n
    # shellcheck disable=SC2046 # each word is a pid
    kill -9 $(jobs -p)
    wait $!
  } 2>/dev/null
}

keep_console() {
  local line lines=()
  while read -r -n $MAX_LINE line; do
    if [[ $line == "the guest is ready"* ]]; then
      echo booted >&4
    else
      lines+=("${line//[^[:print:]]/}")
      ((${#lines[@]} <= CONSOLE_LINES)) || lines=("${lines[@]:1}")
      printf '%s\n' "${lines[@]}" >/state/console
    fi
  done
}

# Runs `run_machine` in the background, and stores its pid in `machine`. When the VMM exits, that is reported
# as an event, unless the file /run/parked exists, which marks an intended exit during a suspension.
start_machine() {
  [[ -z $can_suspend ]] || prepare_machine
  (
    run_machine "$@" 2>&1 3>&- 4>&- 5>&- 6>&- | keep_console
    code=${PIPESTATUS[0]}
    [[ -e /run/parked ]] || echo "died $code" >&4
    # Write to QEMU's monitor pipe in the background. Unread monitor events may have filled the pipe, so the
    # write could block.
    [[ -z $can_suspend ]] || echo ended >&6 &
  ) &
  machine=$!
}

run_main() {
  trap '' PIPE
  # Without virtiofs, secrets and the files in /etc are copied to the guest's memory.
  if ((${#virtiofsd[@]} == 0)); then
    tar -c --numeric-owner --anchored --exclude="${helper_disk#/share/}" -C /share mounts |
      "${SSH[@]}" /bin/gnutar -x --numeric-owner -C /share || return $FAILED
  fi
  start main || return $FAILED
  [[ $answer != started ]] || store_usage
  printf '%s\n' "$answer" >/state/main.start
  echo started >&4
  finish
  local code=$?
  store_usage -t $LAST_USAGE_SECONDS
  return $code
}

# fail REASON [CODE]: reports the reason and exits.
fail() {
  if [[ -s /state/main.start ]]; then
    echo "$1" | cat - /state/console | sed 's/^/vm: /' >&2
  else
    echo "failed $1" >/state/main.start
  fi
  exit $((${2:-0} > 0 ? ${2:-0} : FAILED))
}

# expect EVENT [SECONDS]: waits for the next event, and stops the container if it is not the expected one.
expect() {
  local event
  while
    read -r -u 4 ${2:+-t "$2"} event code ||
      fail "the guest did not boot within $boot_seconds s; give it more CPU, or raise agent --vm-boot-timeout"
    [[ $event == suspend || $event == resume ]]
  do obey "$event" $code; done
  [[ $event != late ]] || fail "the guest did not end within $sync_seconds s of the kill; unsynced writes may be lost" $KILLED
  [[ $event == "$1" ]] || fail "the virtual machine has ended" "$code"
}

# Locks the volume with Docker's disk image. Two kernels that mount the same image would destroy it, and a
# guest's own locks do not reach the host.
lock_docker_data() {
  [[ -z $docker_data ]] || { exec {lock}<"$docker_data" && flock -n "$lock"; } ||
    fail "another virtual machine uses the volume at /var/lib/docker; give each a volume of its own"
}

supervise() {
  lock_docker_data
  mkfifo -m 600 /run/events
  exec 4<>/run/events
  source /suspend.sh
  start_machine
  expect booted "$boot_seconds"
  (
    run_main
    echo "exited $?" >&4
  ) <&0 &
  forward_signals main
  expect started $((boot_seconds > SECONDS ? boot_seconds - SECONDS : 1))
  watch_usage
  expect exited
  exit "$code"
}

if [[ $1 == main ]]; then supervise; fi
forward_signals "$1"
start "$@" || exit $FAILED
printf '%s\n' "$answer" >"/state/$1.start"
finish
code=$?
trap '' PIPE
echo release 2>/dev/null >&3
exit $code
