#!/usr/bin/env bash
# Linux: an interface with `net.ipv6.conf.NAME.forwarding=0` forwards IPv6 and follows router advertisements, if only `all.forwarding` is 1.
#
# Writing `all.forwarding=1` removes the advertised default route, and sets `forwarding` on each interface, which then ignores advertisements
# unless it has `accept_ra=2`. Unlike with IPv4, that setting of an interface does not decide about forwarding. Turning it off again is
# enough to get the route back with `accept_ra=1`, and the machine still forwards. The script uses the kernel of the machine.
#
# Seen:  host: route 1, forwards 0
#        all.forwarding=1: route 0
#        advertised again: route 0
#        forwarding=0 on all interfaces: route 1, forwards 1
#
# Needs root, Debian 12, iproute2 and python3. Everything happens in network namespaces of this script.
set -euo pipefail
if [ "${1-}" != inside ]; then
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  (cd "$work" && apt-get -qq -o APT::Sandbox::User=root download iputils-ping=3:20221126-1+deb12u1 && dpkg -x ./*.deb root)
  unshare --net --mount bash "$0" inside "$work"
  exit
fi

mount -t tmpfs tmpfs /run
conf=/proc/sys/net/ipv6/conf
# A router and a client, each on its own link to this machine.
for peer in router:1 client:2; do
  name=${peer%:*} net=2001:db8:${peer#*:}
  ip netns add "$name"
  ip link add "$name" up type veth peer name eth0 netns "$name"
  printf '%s\n' "address add $net::1/64 dev $name nodad" "address add fe80::1/64 dev $name nodad" | ip -batch -
  printf '%s\n' "link set eth0 up" "address add $net::2/64 dev eth0 nodad" "address add fe80::2/64 dev eth0 nodad" \
    "route add ::/0 via $net::1" | ip -n "$name" -batch -
done
ip netns exec router sh -c "echo 1 >$conf/all/forwarding"

advertise() {
  ip netns exec router python3 -c 'import socket, struct
s = socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)
s.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
s.sendto(struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0), ("ff02::1", 0, 0, socket.if_nametoindex("eth0")))'
  sleep 0.5
}
route() { ip -6 route show default proto ra | wc -l; }
forwards() { if ip netns exec client "$ping" -c 1 -W 3 2001:db8:1::2 >/dev/null; then echo 1; else echo 0; fi; }
ping=$2/root/bin/ping

sleep 2
seen=$(
  advertise
  echo "host: route $(route), forwards $(forwards)"
  echo 1 >$conf/all/forwarding
  echo "all.forwarding=1: route $(route)"
  advertise
  echo "advertised again: route $(route)"
  for name in default router client; do echo 0 >"$conf/$name/forwarding"; done
  advertise
  echo "forwarding=0 on all interfaces: route $(route), forwards $(forwards)"
)
echo "$seen"
[ "$(tr -dc '0-9\n' <<<"$seen" | paste -s -d ' ')" = "10 10 0 011" ] || { echo "this has changed" >&2; exit 1; }
