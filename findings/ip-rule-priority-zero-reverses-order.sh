#!/usr/bin/env bash
# Linux with iproute2 6.1.0 (Debian 12): one routing rule with priority 0 reverses the order of all rules that are added without a priority.
#
# Such a rule gets the number before that of the second rule in the list, so the one added last applies first. If the second rule has priority 0,
# they all get 0, and the one added first applies first. wg-quick relies on the usual order: with the other one, the LAN is routed into the VPN.
#
# Seen:  usually: lan
#        after a rule with priority 0: vpn
#
# Needs root and Debian 12. Rules and interfaces exist only in network namespaces of this script.
set -euo pipefail
if [ "${1-}" = inside ]; then
  {
    echo "link add lan up type veth peer name vpn"
    echo "link set vpn up"
    echo "address add 192.0.2.1/24 dev lan"
    echo "route add default dev vpn table 51820"
    [ -z "${3-}" ] || echo "rule add priority 0 to 198.51.100.0/24 table main"
    echo "rule add not fwmark 51820 table 51820"
    echo "rule add table main suppress_prefixlength 0"
    echo "route get 192.0.2.2"
  } | "$2/root/bin/ip" -batch - | grep -oP 'dev \K\w+'
  exit
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
(cd "$work" && apt-get -qq -o APT::Sandbox::User=root download iproute2=6.1.0-3)
dpkg -x "$work"/*.deb "$work/root"
usual=$(unshare --net bash "$0" inside "$work")
after=$(unshare --net bash "$0" inside "$work" zero)
echo "usually: $usual"
echo "after a rule with priority 0: $after"
[ "$usual $after" = "lan vpn" ] || {
  echo "this has changed" >&2
  exit 1
}
