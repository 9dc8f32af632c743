#!/usr/bin/env bash
# wg-quick 1.0.20210914 (Debian 12): whether containers reach the machine's address in the VPN depends on the peer's AllowedIPs.
#
# Only with a default route, wg-quick adds a firewall rule at the priority raw that drops packets for that address from all other interfaces.
# It also applies to a veth pair of the machine itself. Two halves that cover the same addresses get no such rule.
#
# Seen:  0.0.0.0/1,128.0.0.0/1: refused
#        0.0.0.0/0: silent
#
# Needs root, Debian 12, iproute2 and nftables. Rules and interfaces exist only in namespaces of this script.
set -euo pipefail
if [ "${1-}" = inside ]; then
  export PATH=$2/root/usr/bin:$PATH
  mount -t tmpfs tmpfs /run
  ip netns add box
  ip link add lan up type veth peer name lan netns box
  ip address add 192.0.2.1/24 dev lan
  printf '%s\n' "link set lan up" "address add 192.0.2.2/24 dev lan" "route add default via 192.0.2.1" | ip -n box -batch -
  umask 077
  printf '%s\n' "[Interface]" "PrivateKey=$(wg genkey)" "Address=10.9.0.1/24" \
    "[Peer]" "PublicKey=$(wg genkey | wg pubkey)" "AllowedIPs=$3" >/run/wg0.conf
  wg-quick up /run/wg0.conf >/dev/null 2>&1
  # Nothing listens there, so a packet that arrives is refused.
  nsenter --net=/run/netns/box timeout 3 bash -c ': </dev/tcp/10.9.0.1/80' 2>/dev/null || status=$?
  [ "$status" = 124 ] && echo silent || echo refused
  exit
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(cd "$work" && apt-get -qq -o APT::Sandbox::User=root download wireguard-tools=1.0.20210914-1+b1 wireguard-go=0.0.20220316-1+b4)
for package in "$work"/*.deb; do dpkg -x "$package" "$work/root"; done
try() { unshare --net --mount --pid --fork --mount-proc bash "$0" inside "$work" "$1"; }
halves=$(try 0.0.0.0/1,128.0.0.0/1)
whole=$(try 0.0.0.0/0)
echo "0.0.0.0/1,128.0.0.0/1: $halves"
echo "0.0.0.0/0: $whole"
[ "$halves $whole" = "refused silent" ] || {
  echo "this has changed" >&2
  exit 1
}
