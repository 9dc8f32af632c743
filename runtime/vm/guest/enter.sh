#!/bin/sh
# enter NAME: runs the process whose spec control.sh has stored, connected to the streams of an ssh session.
# The name "main" is the container's main process.
dir=/run/$1

# Forwards changes of the terminal's size to the process, which crun 1.8 does not do.
# shellcheck disable=SC2120 # the trap sets the arguments
follow_terminal() {
  trap 'set -- $(stty -F /dev/tty size); stty -F "/proc/$(cat "$dir/pid")/fd/0" rows "$1" cols "$2"' WINCH
  sleep 999999999 &
  until wait; do :; done
}
# Follow changes of the terminal in a background job. It needs no cleanup, because it gets SIGHUP when the
# ssh session ends.
if [ -t 0 ]; then follow_terminal >/dev/null 2>&1 & fi

if [ "$1" = main ]; then
  crun --log "$dir/log" run --pid-file "$dir/pid" --bundle "$dir" main
else
  crun --log "$dir/log" exec --pid-file "$dir/pid" --process "$dir/config.json" main
fi
code=$?
# When the process exits, crun writes any terminal output that it has not yet copied to its log, in pieces
# that each end with a line feed. Print that output.
# See tools/upstream-bugs/crun-terminal-output-in-log.sh.
if [ -t 0 ] && [ -s "$dir/pid" ] && [ -s "$dir/log" ]; then
  awk '{ if (sub(/\r$/, "")) print; else printf "%s", $0 }' "$dir/log"
fi
# After the container's main process has exited, flush the guest's caches, because the VMM is killed next.
[ "$1" != main ] || flush
true 2>/dev/null >"$dir/ended"
exit $code
