#!/bin/sh
# Main process of each service. On SIGUSR1 it writes what it sees to /dev/shm/report: for each fact, the byte 036, a line with its name,
# and its value. Variables:
#   PROBE_NAME   the service's name        PROBE_START  shell commands to run at each start
#   PROBE_PATHS  files and folders to list PROBE_STOP   file that gets the name of the stop signal
#   PROBE_PORT   port that serves its name PROBE_PEERS  each HOST:PORT to request
fact() { printf '\036%s\n' "$*"; }

report_process() {
  fact arguments; for word; do printf '[%s]' "$word"; done
  fact environ; cat /proc/$$/environ
  fact status; cat /proc/$$/status
  fact ulimits; cat /proc/$$/limits
  fact directory; pwd
  fact hostname; hostname
  fact "process 1"; [ $$ = 1 ] && echo itself || echo another
  fact terminal; echo "$terminal"
  fact image; cat /version
  fact "starts of the container"; wc -l </tmp/starts
}

report_limits() (
  cd /sys/fs/cgroup
  fact "memory limit"; cat memory.max memory/memory.limit_in_bytes
  fact "process limit"; cat pids.max pids/pids.max
  fact "CPU quota"; cut -d ' ' -f 1 cpu.max cpu/cpu.cfs_quota_us
  fact "mount /dev/shm"; grep ' /dev/shm ' /proc/mounts
)

report_path() {
  fact "mount $1"; grep " $1 " /proc/mounts | tail -n 1
  fact "access $1"; touch -c "$1" && [ -w "$1" ] && echo writable || echo "not writable"
  find "$1" | while read -r path; do
    fact "owner $path"; stat -c '%u:%g %A' "$path"
    [ -f "$path" ] && fact "data $path" && head -c 200 "$path"
  done
}

report() {
  report_process "$@"
  report_limits
  for path in $PROBE_PATHS; do report_path "$path"; done
  for peer in $PROBE_PEERS; do fact "peer $peer"; timeout 5 wget -qO- "http://$peer/name" || echo unreachable; done
}

[ -t 1 ] && terminal=yes || terminal=no
echo >>/tmp/starts
(eval "$PROBE_START")
printf %s "$PROBE_NAME" >/dev/shm/name
[ -z "$PROBE_PORT" ] || httpd -p "$PROBE_PORT" -h /dev/shm
for signal in TERM HUP USR2; do trap "echo $signal >>${PROBE_STOP:-/dev/null}; exit 0" $signal; done
trap 'asked=yes' USR1
printf %s $$ >/dev/shm/pid
sleep 86400 &
while :; do
  [ -n "$asked" ] || wait
  asked=
  report "$@" >/dev/shm/draft 2>/dev/null
  mv /dev/shm/draft /dev/shm/report
done
