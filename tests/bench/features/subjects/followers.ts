import { control, type Subject } from "../row.ts";

const IDLE = "sleep 5";

/** Log shippers that follow quiet containers on Docker's socket. */
export const FOLLOWERS: Subject = {
  name: "followers",
  size: 10,
  unit: "followers",
  setUp: `project <<END
shipper: volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
quiet: deploy: {replicas: 10}, command: [sh, -c, "echo $SET; exec /bin/start"]
END
    up
    find_socket
    sleep 3`,
  tearDown: "compose down",
  rows: [
    {
      name: "idle-followers",
      via: "socket",
      prepare: `: >followed
        for each in $(seq "$N"); do
          url="http://docker/containers/$SET-quiet-$((each % 10 + 1))/logs?stdout=1&follow=1"
          curl -sN --unix-socket socket "$url" >>followed 2>&1 &
          echo $!
        done >pids
        all_follow() { [ "$(grep -ac "$SET" followed)" = "$N" ]; }
        await all_follow
        sleep 1`,
      run: IDLE,
      // `kill` fails for a follower whose stream has ended.
      check: 'for pid in $(<pids); do kill "$pid"; done',
      beside: control("no followers", { prepare: "sleep 1", run: IDLE, check: "" }),
      target: 1.5,
    },
  ],
};
