#!/bin/sh
# enter NAME: runs the process whose spec control.sh has stored, with the streams of an ssh session. "main" is the container's first.
dir=/run/$1

# crun 1.8 does not pass on the size of its terminal.
# shellcheck disable=SC2120 # the trap sets the arguments
follow_terminal() {
  trap 'set -- $(stty -F /dev/tty size); stty -F "/proc/$(cat "$dir/pid")/fd/0" rows "$1" cols "$2"' WINCH
  sleep 999999999 &
  until wait; do :; done
}
# It ends with the session, by SIGHUP.
if [ -t 0 ]; then follow_terminal >/dev/null 2>&1 & fi

if [ "$1" = main ]; then
  crun --log "$dir/log" run --pid-file "$dir/pid" --bundle "$dir" main
else
  crun --log "$dir/log" exec --pid-file "$dir/pid" --process "$dir/config.json" main
fi
code=$?
# crun logs what it has not yet copied from the terminal when the process ends, in pieces with a line feed after each.
if [ -t 0 ] && [ -s "$dir/pid" ] && [ -s "$dir/log" ]; then
  awk '{ if (sub(/\r$/, "")) print; else printf "%s", $0 }' "$dir/log"
fi
# The VMM is killed next.
[ "$1" != main ] || flush
true 2>/dev/null >"$dir/ended"
exit $code
