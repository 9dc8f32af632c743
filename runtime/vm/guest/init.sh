#!/bin/sh -e
# The init script (PID 1) inside a microVM. The variables vm_* come from the kernel's command line; see
# ../drivers.ts.
# shellcheck disable=SC2154 # the kernel sets vm_*

# Switch to a bind mount of the root, because crun's pivot_root fails on the initramfs itself.
if [ "${1-}" != moved ]; then
  mount --bind / /share
  cd /share
  mount --move . /
  exec chroot . /init moved
fi

# give_up REASON: prints the reason and shuts the machine down. stty waits until the console has written the
# text.
give_up() {
  echo "$1"
  stty sane <&1
  reboot -f
}
# Never let PID 1 exit, because the kernel's panic would push the reason off the console.
trap 'give_up "the guest cannot start; does its kernel have the modules for virtio?"' EXIT

mount -t devtmpfs none /dev
mkdir /dev/pts
mount -a
groups="common $vm_bus $vm_root"
[ -z "${vm_modules-}" ] || [ "$vm_root" = disk ] || groups="$groups disk"
for group in $groups; do
  for module in /modules/"$group"/*; do [ ! -e "$module" ] || insmod "$module"; done
done
rm -rf /modules

# Return free memory to the host in blocks of 64 KiB, instead of 2 MiB.
order=/sys/module/page_reporting/parameters/page_reporting_order
[ ! -e $order ] || echo 4 >$order

# Raise the guest kernel's limits on open files, threads, processes and pending signals. Their defaults
# depend on the RAM size, but only the container's own limits should apply.
echo 16777216 >/proc/sys/fs/file-max
echo 1048576 >/proc/sys/kernel/threads-max
ulimit -u unlimited
ulimit -i 65536

# Drops unused files from the guest kernel's cache after every `vm_cached_files` new ones. virtiofsd on the
# host keeps a descriptor open for every file in that cache. If it reached its limit of open files, the guest
# would lose the mounts of its volumes, and the container would write into the bare mount points instead.
limit_cached_files() {
  set +e
  least=0
  while usleep 500000; do
    count=$(cut -f 1 /proc/sys/fs/inode-nr)
    [ "$count" -ge "$least" ] || least=$count
    [ "$count" -gt $((least + vm_cached_files)) ] || continue
    shared=$(awk '$1 == "fuse_inode" { print $2 }' /proc/slabinfo)
    if [ "${shared:-0}" -gt $((vm_open_files - vm_cached_files)) ]; then
      give_up "too many files are in use; raise the agent's limit of $vm_open_files open files"
    fi
    echo 2 >/proc/sys/vm/drop_caches
    least=$(cut -f 1 /proc/sys/fs/inode-nr)
  done
}

if [ "$vm_root" = disk ]; then
  mkdir /share/rootfs
  mount -t ext4 /dev/vda /share/rootfs
  if [ -n "${vm_helper-}" ]; then
    mkdir -p "$vm_helper"
    mount -t ext4 -o ro "/dev/$vm_helper_disk" "$vm_helper"
  fi
else
  mount -t virtiofs share /share
  # Access each of these directories once, which makes virtiofs mount it. They must stay mounted, because
  # Debian's kernel 6.1.176 is otherwise unstable with virtiofs.
  for folder in /share/rootfs /share/mounts/*; do test -d "$folder/." || true; done
  limit_cached_files &
fi

[ -z "${vm_modules-}" ] || privileged
if [ -n "${vm_docker_data-}" ] && [ -d "/share/mounts/$vm_docker_data" ]; then
  docker-disk "/share/mounts/$vm_docker_data" ||
    give_up "cannot mount disk.ext4 of the volume at /var/lib/docker; free some space, repair that file with e2fsck, or use a new volume"
fi

# Move eth0 into the container's network namespace. eth1, over which the host controls the guest, stays
# outside, so that the container cannot reach it. eth0 stays down if there is no address. For 127.0.0.11, see
# runtime/network/docker_resolver.ts.
: >/run/net
unshare --net=/run/net sh -ec '
  ip link set lo up
  [ -n "$vm_address" ] || exit 0
  nsenter -t 1 -n ip link set eth0 netns $$
  [ ! -e /proc/sys/net/ipv6 ] || echo 0 >/proc/sys/net/ipv6/conf/eth0/accept_dad
  ip link set eth0 up
  ip address add "$vm_address/32" dev eth0
  ip route add default via "$vm_gateway" dev eth0 mtu 1420 onlink
  echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet
  ip route add 127.0.0.11/32 via "$vm_gateway" dev eth0 src "$vm_address" table 255 onlink'

# Set up IPv6 as runtime/network/links.ts does. The node answers at fe80::1 once it has IPv6.
add_ipv6='ip address add "$vm_address6/128" dev eth0 && ip -6 route add default via fe80::1 dev eth0'
if [ -e /proc/sys/net/ipv6 ] && [ "$vm_has_ipv6" = 1 ]; then
  nsenter --net=/run/net sh -c "$add_ipv6"
elif [ -e /proc/sys/net/ipv6 ] && [ -n "$vm_address" ]; then
  nsenter --net=/run/net sh -c "until sleep 5 && ping6 -c 1 -W 1 fe80::1%eth0; do :; done; $add_ipv6" >/dev/null 2>&1 &
fi
ifconfig eth1 "$vm_control" netmask 255.255.255.252

nc -ll -p 23 -e /bin/control &
# SSH needs no password, because it listens only on the private link between the guest and the supervisor
# script on the host.
dropbear -B -m -W 262144 -r /etc/host_key -p "$vm_control:22"
until grep -q ':0017 ' /proc/net/tcp*; do usleep 10000; done
echo "the guest is ready"
# The shell reaps orphaned processes while it waits.
wait
