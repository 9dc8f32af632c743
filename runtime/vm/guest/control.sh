#!/bin/sh
# Serves one connection of the supervisor (../supervisor.sh): reads a command per line, and answers with at most one line.

# Waits until the process of a directory has started, or has failed to. Gives up after ten minutes.
await_start() {
  left=20000
  until [ -s "$1/pid" ] || [ -e "$1/ended" ] || [ ! -d "$1" ] || [ $((left -= 1)) = 0 ]; do usleep 30000; done
  [ -s "$1/pid" ]
}

# signal DIRECTORY NUMBER [group]
signal() {
  await_start "$1" && [ ! -e "$1/ended" ] || return
  read -r pid <"$1/pid"
  [ "${3-}" != group ] || pid=-$(sed 's/.*) . [0-9]* //; s/ .*//' "/proc/$pid/stat")
  kill "-$2" "$pid"
}

# usage SECONDS: prints the container's working set in bytes, its processes and its out-of-memory kills. Corrects the clock.
usage() {
  error=$((EPOCHSECONDS - $1))
  [ "${error#-}" -le 1 ] || date -s "@$1" >/dev/null
  cd /sys/fs/cgroup/workload
  set -- $(grep -h -e '^[0-9]' -e '^inactive_file ' -e '^oom_kill ' memory.current pids.current memory.stat memory.events)
  echo "$(($1 > $4 ? $1 - $4 : 0)) $2 $6"
}

exec 2>/dev/null
trap '' PIPE
while read -r command first second third; do
  case $command in
    # start NAME BYTES SCOPE, followed by the process's spec. The process, or with SCOPE its group, ends with this connection.
    start)
      own=/run/$first scope=$third
      mkdir "$own"
      head -c "$second" >"$own/config.json"
      echo stored
      if await_start "$own"; then echo started; else echo "failed $(sed -n '$ { s/^[0-9][^ ]*Z: //; p }' "$own/log")"; fi
      ;;
    signal) signal "/run/$first" "$second" ;;
    usage) usage "$first" ;;
  esac
done
if [ -n "${own-}" ]; then
  [ ! -s "$own/pid" ] || signal "$own" 9 "$scope"
  rm -r "$own"
fi
