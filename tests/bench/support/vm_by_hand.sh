#!/usr/bin/env bash
# Boots a guest without an agent, containerd or a container, and prints the milliseconds until it serves port 8080. Runs in new network
# and pid namespaces, in a folder with copies of share, state, kernel and initramfs from the container of a VMM.
set -eu
source <(sed -E "s,/(kernel|initramfs|share)\b,$PWD&,g; s,/run/virtiofs,$PWD/socket,; s,'setpriv'.*'--bounding-set=-all',," state/settings)
[[ ${vmm[*]} =~ vm_address=([0-9.]+)\ vm_gateway=([0-9.]+) ]]
address=${BASH_REMATCH[1]} gateway=${BASH_REMATCH[2]} spec=$(<state/main.json)
ip -batch - <<END
tuntap add tap0 mode tap
tuntap add tap1 mode tap
link set tap0 up
link set tap1 up
address add $gateway peer $address dev tap0
address add 169.254.0.1/30 dev tap1
END
rm -f socket

began=${EPOCHREALTIME/./}
"${virtiofsd[@]}" &
until [ -S socket ]; do sleep 0.005; done
exec 4< <("${vmm[@]}" </dev/null)
grep -q 'the guest is ready' <&4
exec 3<>"/dev/tcp/$guest/23"
printf 'start main %s\n%s' ${#spec} "$spec" >&3
read -r -u 3
ssh -F none -q -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o KexAlgorithms=curve25519-sha256 "root@$guest" enter main >&2 &
read -r -u 3
until curl -fso /dev/null "http://$address:8080/"; do sleep 0.005; done
echo $(((${EPOCHREALTIME/./} - began) / 1000))
