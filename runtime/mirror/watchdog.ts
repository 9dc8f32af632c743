/** Time without progress after which a volume counts as stalled, seconds. A running agent drops a failed mirror sooner. */
export const WAIT_SECONDS = 10;

/**
 * Defines the shell function `is_renewed RECORD NOW_SECONDS LEASE_SECONDS`, which reads the record of a heartbeat (`heartbeat.ts`), and
 * so never waits for the volume. It checks the last argument, because an error in arithmetic would end the shell.
 */
export const IS_RENEWED = `
is_renewed() {
  case $3 in '' | 0* | *[!0-9]*) return 1 ;; esac
  read -r sent <"$1" && [ "$sent" -gt $(($2 - $3)) ]
}`;

/**
 * Defines the shell function `end_waiting_volumes STATE_DIR NOW_SECONDS "(COPY_ID)…"`, for a watchdog that calls it repeatedly. It kills the
 * front end of each of these copies whose loop device has had requests for some time, and has completed none; see the kernel's
 * Documentation/block/stat.rst. Without an agent they would wait for ever, and so would each `sync` of the machine.
 */
export const END_WAITING_VOLUMES = `
end_waiting_volumes() {
  [ "$2" -ge "\${next_look:-0}" ] || return
  next_look=$(($2 + ${WAIT_SECONDS})) waited=$waiting waiting=
  for loop in /sys/block/loop*/loop; do
    read -r file <"$loop/backing_file" && read -r reads _ _ _ writes _ _ _ pending _ <"$loop/../stat" || continue
    case $file in "$1"/mirrors/*/device) [ "$pending" -gt 0 ] || continue ;; *) continue ;; esac
    dir=\${file%/device}
    case $3 in *"(\${dir##*/})"*) front=$dir/front ;; *) continue ;; esac
    read -r pid <"$front/ready" && [ "/proc/$pid/cwd" -ef "$front" ] || continue
    waiting="$waiting($pid $reads $writes)"
    case $waited in *"($pid $reads $writes)"*) kill -9 "$pid" ;; esac
  done
}`;
