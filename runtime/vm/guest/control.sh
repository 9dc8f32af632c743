#!/bin/sh
# Serves one connection from the supervisor (../supervisor.sh): reads one command per line, and answers each
# with at most one line.

# await_start DIRECTORY: waits until the process with this state directory has started or has failed to
# start.
await_start() {
  until [ -s "$1/pid" ] || [ -e "$1/ended" ]; do
    # Sleep with the builtin `read`. usleep would start a new process each time, and take CPU time from the
    # process that is starting.
    read -r -t 0.05
    # Keep waiting unless the supervisor on the host has disconnected. It sends nothing at this point, so
    # readable input can only be the end of the stream.
    read -r -t 0 || continue
    [ -e "$1/log" ] || break
    usleep 30000
  done
  [ -s "$1/pid" ]
}

# signal DIRECTORY NUMBER: sends a signal to the process with this state directory, if it is running.
signal() {
  [ -s "$1/pid" ] && [ ! -e "$1/ended" ] || return
  read -r pid <"$1/pid"
  kill "-$2" "$pid"
}

# find_groups DIRECTORY: sets `groups` to arguments for kill that name the process's current group, and the
# group that it may create. Both groups can outlive the process.
find_groups() {
  read -r pid <"$1/pid"
  read -r stat <"/proc/$pid/stat"
  set -- ${stat##*) }
  groups="-$pid ${3:+-$3}"
}

# usage SECONDS: prints the container's memory in bytes without cached files, its number of processes, and
# its out-of-memory kills. Also corrects the guest's clock to the host's time SECONDS.
# shellcheck disable=SC2164 # the container's cgroup may be gone
usage() {
  error=$((EPOCHSECONDS - $1))
  [ "${error#-}" -le 1 ] || date -s "@$1" >/dev/null
  cd /sys/fs/cgroup/workload
  # shellcheck disable=SC2046 # each word is a field
  set -- $(grep -h -e '^[0-9]' -e '^inactive_file ' -e '^active_file ' -e '^oom_kill ' memory.current pids.current memory.stat memory.events)
  echo "$(($1 > $4 + $6 ? $1 - $4 - $6 : 0)) $2 $8"
}

# freeze: freezes the container's processes, and flushes the caches. Then waits for `thaw SECONDS
# MICROSECONDS`, or for the connection to close. The guest may be suspended during that wait.
# shellcheck disable=SC2164 # the supervisor needs an answer also if the cgroup is gone
freeze() {
  cd /sys/fs/cgroup/workload
  echo 1 >cgroup.freeze
  until grep -q 'frozen 1' cgroup.events || read -r -t 0; do usleep 10000; done
  flush
  echo frozen
  read -r _ seconds micros && date -s "@$seconds" >/dev/null
  echo 0 >cgroup.freeze
  echo thawed
  # `date` can set only whole seconds. So wait until the host's next second begins, and set the clock again
  # then.
  [ -z "$seconds" ] || { usleep $((2000000 - 1$micros)) && date -s "@$((seconds + 1))" >/dev/null; }
}

exec 2>/dev/null
trap '' PIPE
while read -r command first second third; do
  case $command in
    # The command `start NAME BYTES SCOPE` starts a process, whose spec follows in the next BYTES bytes. The
    # process is killed when this connection closes. If SCOPE is given, its process group is killed too,
    # unless the command `release` has reported that the process exited by itself.
    start)
      own=/run/$first scope=$third
      mkdir "$own"
      head -c "$second" >"$own/config.json"
      echo stored
      if await_start "$own"; then
        [ -z "$scope" ] || find_groups "$own"
        echo started
      else
        echo "failed $(cat "$own/log" "$own/reason" | tail -n 1)"
      fi
      # Hold the container's mount namespace open once its main process has started, so that the mounts below
      # the shared virtiofs directories are never unmounted. init.sh keeps those directories themselves
      # mounted, to avoid a kernel bug.
      [ "$first" != main ] || command exec 3<"/proc/$(cat "$own/pid")/ns/mnt"
      ;;
    release) groups= ;;
    signal) signal "/run/$first" "$second" ;;
    usage) usage "$first" ;;
    freeze) freeze ;;
  esac
done
if [ -n "${own-}" ]; then
  [ -z "${groups-}" ] || kill -9 $groups
  signal "$own" 9
  # Try the removal twice, because it fails if enter.sh adds its last file to the directory at the same time.
  rm -r "$own" || rm -r "$own"
fi
