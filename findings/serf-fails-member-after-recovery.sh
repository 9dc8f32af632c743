#!/usr/bin/env bash
# Serf 0.9.4: a member whose packets are lost for a moment refutes the suspicion that it hears, and that is lost too. It refutes only
# once, and an answered probe does not end a suspicion. So it is declared failed after its link has recovered. A periodic push/pull
# could come first and save it, so this makes up to five attempts.
#
# Seen:  alive when the link recovered, failed afterwards
#
# Needs root, Debian 12, iproute2 and nftables.
set -euo pipefail
if [ "${1-}" != inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  script=$(realpath "$0")
  cd "$work"
  apt-get -qq -o APT::Sandbox::User=root download serf=0.9.4~ds1-1+b13
  dpkg -x ./*.deb root
  for _ in 1 2 3 4 5; do
    # The agents end with their PID namespace.
    seen=$(PATH=$work/root/usr/bin:$PATH unshare --net --pid --fork --kill-child bash "$script" inside)
    echo "$seen"
    [ "$seen" != "alive when the link recovered, failed afterwards" ] || exit 0
  done
  echo "this has changed" >&2
  exit 1
fi

wait_for() { timeout 30 sh -c 'until grep -qs "$0" "$1"; do sleep 0.05; done' "$@"; }
status_of_b() { if grep -q 'EventMemberFailed: b' a.log; then echo failed; else echo alive; fi; }

rm -f a.log b.log
ip link set lo up
serf agent -node a -bind 127.0.0.1:7001 -rpc-addr 127.0.0.1:7101 >a.log &
wait_for 'EventMemberJoin: a' a.log
serf agent -node b -bind 127.0.0.1:7002 -rpc-addr 127.0.0.1:7102 -join 127.0.0.1:7001 >b.log &
wait_for 'EventMemberJoin: b' a.log
# The input hook, because a drop at the output would give the sender an error.
nft 'table ip loss { chain input { type filter hook input priority 0; th sport 7002 drop; th dport 7001 drop; }; }'
wait_for 'Refuting a suspect message' b.log
sleep 1
nft delete table ip loss
before=$(status_of_b)
sleep 8
echo "$before when the link recovered, $(status_of_b) afterwards"
